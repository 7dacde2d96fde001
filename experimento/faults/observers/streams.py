"""Read a pipe without blocking, and a file without keeping its owner from rotating it. Windows needs help with both."""

import ctypes
import os
import sys
from pathlib import Path
from typing import BinaryIO

if sys.platform == "win32":
    from ctypes import wintypes

    _GENERIC_READ = 0x80000000
    _SHARE_READ_WRITE_AND_DELETE = 0x7
    _OPEN_EXISTING = 3

    def open_shared(path: Path) -> BinaryIO:
        """Open a file that others may still rename or delete, which `open` would forbid. Raises OSError."""
        import msvcrt  # noqa: PLC0415 Windows only

        create_file = ctypes.WinDLL("kernel32", use_last_error=True).CreateFileW
        create_file.restype = wintypes.HANDLE
        access = wintypes.DWORD(_GENERIC_READ)
        handle = create_file(str(path), access, _SHARE_READ_WRITE_AND_DELETE, None, _OPEN_EXISTING, 0, None)
        if handle == wintypes.HANDLE(-1).value:
            error = ctypes.WinError(ctypes.get_last_error())
            error.filename = str(path)
            raise error
        return os.fdopen(msvcrt.open_osfhandle(handle, os.O_RDONLY | os.O_NOINHERIT), "rb", buffering=0)

    def read_available(pipe: int, size: int) -> bytes:
        """Return up to `size` bytes that are waiting in a pipe. Before Python 3.12, a pipe here always blocks."""
        import msvcrt  # noqa: PLC0415 Windows only

        waiting = wintypes.DWORD()  # stays 0 if the writer has closed the pipe
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(pipe))
        ctypes.windll.kernel32.PeekNamedPipe(handle, None, 0, None, ctypes.byref(waiting), None)
        return os.read(pipe, min(size, waiting.value)) if waiting.value else b""

else:

    def open_shared(path: Path) -> BinaryIO:
        """Open a file that others may still rename or delete. Raises OSError."""
        return path.open("rb", buffering=0)

    def read_available(pipe: int, size: int) -> bytes:
        """Return up to `size` bytes that are waiting in a pipe."""
        os.set_blocking(pipe, False)
        try:
            return os.read(pipe, size)
        except BlockingIOError:
            return b""
