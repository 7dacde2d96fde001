"""Safe access to the suite's own files: regular files only, no symlinks, owner-only permissions."""

import errno
import itertools
import json
import logging
import os
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple, TextIO, cast

from comun.i18n.language import _
from comun.inputs.text_reader import GIB, MIB, TooLarge, read_bounded, refuse_if_out_of_memory
from comun.reasons import DAMAGED, LOCKED, WORDS, reason

if sys.platform != "win32":
    import fcntl
if TYPE_CHECKING:
    import sqlite3

log = logging.getLogger(__name__)

# Bytes of a file that is read whole. docs/inputs.md says which file has which limit.
STATE_LIMIT = 16 * MIB  # what a process notes about itself
STORED_LIMIT = 128 * MIB
GROWING_LIMIT = 8 * GIB  # a file that grows with every request
OWN_FILE = 0o600  # mode of a new file
OWN_DIRECTORY = 0o700  # mode of a new directory
_OTHERS = 0o002  # write permission bit
_GROUP = 0o020  # write permission bit
LARGEST = 2**63 - 1
_SHARING_TIMEOUT = 2.0  # seconds
_LOCKED_BYTE = 2**30  # beyond any content, because Windows lets nobody else read a locked byte
_SQLITE_ROOM = 64 * 1024  # bytes; a database in WAL mode needs half of that only to be opened
_SQLITE_WORDS = {
    "SQLITE_FULL": WORDS[errno.ENOSPC],
    "SQLITE_READONLY": WORDS[errno.EACCES],
    "SQLITE_CORRUPT": DAMAGED,
    "SQLITE_NOTADB": DAMAGED,
    "SQLITE_BUSY": LOCKED,
}
_SAFE_FLAGS = getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_NONBLOCK", 0)  # never follow a symlink or block on a FIFO


class NotOwned(OSError):
    """Raised when other users can write to a directory, and so could replace its files."""


def read_bytes(path: Path, limit: int = STORED_LIMIT) -> bytes:
    """Read a regular file. Raises OSError as `open_bytes` does, and TooLarge.

    TooLarge is no OSError, so that a caller that ignores a missing or damaged file does not ignore this one.
    """
    with open_bytes(path, "rb") as file:
        return read_bounded(file, path, limit)


def read_text(path: Path, limit: int = STORED_LIMIT) -> str:
    """Read a regular UTF-8 file. Raises as `read_bytes` does, and UnicodeDecodeError."""
    with refuse_if_out_of_memory(path):
        return read_bytes(path, limit).decode()


def read_path(path: Path) -> Path:
    """Read a regular file that holds a path, which need not be UTF-8. Raises as `read_bytes` does."""
    return Path(read_bytes(path).decode(errors="surrogateescape"))


def read_json(path: Path, limit: int = STORED_LIMIT) -> Any:
    """Read a regular JSON file. Raises as `read_bytes` does, ValueError and RecursionError."""
    with refuse_if_out_of_memory(path):
        return json.loads(read_bytes(path, limit))


def read_state(path: Path) -> Any:
    """Like `read_json`, for a process that must go on without the file and will write it anew.

    A file that is too large is renamed, with a warning, and raises FileNotFoundError.
    """
    try:
        return read_json(path, STATE_LIMIT)
    except TooLarge as exc:
        aside = move_aside(path)
        log.warning("%s", _("Aviso: {why}. Se aparta como {name}.", why=exc, name=aside.name))
        raise FileNotFoundError(errno.ENOENT, exc.cause, str(path)) from exc


def move_aside(path: Path) -> Path:
    """Rename a file to the first free `NAME.ajeno-N`, and return that. Raises OSError."""
    return path.rename(find_free_name(path.with_name(f"{path.name}.ajeno")))


def find_free_name(path: Path) -> Path:
    """Return the first `PATH-N` that does not exist."""
    names = (path.with_name(f"{path.name}-{number}") for number in itertools.count(1))
    return next(name for name in names if not name.exists())


def sync_file(file: BinaryIO) -> None:
    """Return once what was written to a file would survive a power cut. Raises OSError."""
    file.flush()
    if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):  # macOS's fsync leaves data in the drive's cache
        with suppress(OSError):  # a network file system may not have this
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)
            return
    os.fsync(file.fileno())


def sync_directory(directory: Path) -> None:
    """Make a directory's new and renamed entries survive a power cut. Windows has no such call. Raises OSError."""
    if sys.platform == "win32":
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as exc:
        if exc.errno not in (errno.EINVAL, errno.ENOTSUP):  # as on a folder that a virtual machine shares
            raise
    finally:
        os.close(descriptor)


def make_synced_directory(directory: Path) -> None:
    """Create a private directory and its parents, so that they survive a power cut. Raises OSError."""
    if not directory.is_dir():
        make_synced_directory(directory.parent)
        directory.mkdir(mode=OWN_DIRECTORY, exist_ok=True)
        sync_directory(directory.parent)


def sync_each_commit(db: sqlite3.Connection) -> None:
    """Make a connection's commits survive a power cut."""
    db.execute("PRAGMA synchronous = FULL")
    db.execute("PRAGMA fullfsync = ON")  # for macOS, as in `sync_file`


def spare_sqlite_index(path: Path) -> dict[str, str]:
    """Return the URI options by which a reader leaves alone the `-shm` file of another process's WAL database.

    SQLite truncates that file if it sees no other lock on it (`unixLockSharedMemory`). Locks are not shared across
    Docker Desktop's mounts, and the writer that has it mapped then dies of SIGBUS. With `readonly_shm`, SQLite reads
    the log into private memory instead. It then cannot create the file, so the option needs one that exists.
    """
    return {"readonly_shm": "1"} if os.path.exists(f"{os.path.realpath(path)}-shm") else {}  # noqa: PTH110 never raises


def check_writable(directory: Path, size: int = 1) -> None:
    """Raise OSError unless a new file of `size` bytes can be written, as on a full or read-only disk."""
    import tempfile  # noqa: PLC0415 slow to import

    with tempfile.TemporaryFile(dir=directory) as file:
        file.write(os.urandom(size))  # a file system may store zeros in no space
        file.flush()
        os.fsync(file.fileno())


def explain_sqlite_error(exc: sqlite3.Error, directory: Path) -> str:
    """Return the cause of an error of a database in `directory`.

    SQLite reports a full disk as "disk I/O error" or "unable to open database file" too, so a test write decides.
    """
    name: str = getattr(exc, "sqlite_errorname", "")
    if name.startswith(("SQLITE_IOERR", "SQLITE_CANTOPEN", "SQLITE_READONLY")):
        try:
            check_writable(directory, _SQLITE_ROOM)
        except OSError as cause:
            return reason(cause)
    code = "_".join(name.split("_")[:2])  # without the extended code
    return _(_SQLITE_WORDS[code]) if code in _SQLITE_WORDS else str(exc)


def replace(path: Path, text: str, *, errors: str = "backslashreplace") -> None:
    """Atomically replace `path` with a file that contains `text`. Raises OSError.

    A byte that is not UTF-8, as in a path or an argument, is written as its escape, which JSON reads back.
    With `errors="surrogateescape"` it is written as it was.
    """
    temporary = path.with_name(f"{path.name}.{os.getpid()}.new")
    temporary.unlink(missing_ok=True)
    try:
        with open_bytes(temporary, "xb") as file:
            file.write(text.encode(errors=errors))
        rename_over(temporary, path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def rename_over(source: Path, target: Path, timeout: float = _SHARING_TIMEOUT) -> None:
    """Rename a file, replacing `target`. Raises OSError.

    Windows refuses while any program has either file open, as a reader or an antivirus briefly does. So there it tries
    again for up to `timeout` seconds.
    """
    deadline = time.monotonic() + timeout
    while True:
        try:
            source.replace(target)
        except PermissionError:
            if sys.platform != "win32" or time.monotonic() >= deadline:
                raise
            time.sleep(0.02)
        else:
            return


def take_lock(path: Path, *, shared: bool = False) -> int | None:
    """Lock a file, creating it if needed, and return its descriptor, or None if it is locked. Raises OSError.

    Use `shared` to probe a lock without blocking other probes.

    The lock is released when every process that inherited the descriptor has exited. This needs flock(2): lock
    libraries deliberately drop the lock in a forked child. On Windows, it is exclusive and no child inherits it.
    """
    descriptor = _opener(str(path), os.O_RDWR | os.O_CREAT)
    try:
        if sys.platform == "win32":
            import msvcrt  # noqa: PLC0415 Windows only

            os.lseek(descriptor, _LOCKED_BYTE, os.SEEK_SET)
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
            os.lseek(descriptor, 0, os.SEEK_SET)
        else:
            fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:  # as POSIX and Windows say "locked"
        os.close(descriptor)
        return None
    return descriptor


@contextmanager
def lock_directory(directory: Path) -> Iterator[None]:
    """Hold an exclusive advisory lock on a directory. Does nothing on Windows. Raises OSError."""
    if sys.platform == "win32":
        yield
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def stat_regular(path: Path) -> os.stat_result:
    """Return the `lstat` result of a regular file. Raises OSError as `open_bytes` does."""
    info = path.lstat()
    if not stat.S_ISREG(info.st_mode):
        raise _make_irregular_file_error(path, info)
    return info


def check_directory(path: Path, *, shared: bool = False) -> None:
    """Raise NotOwned unless the current user owns the directory and nobody else can write to it.

    `shared` also allows group write access and ownership by root. Raises OSError if the directory does not exist.
    """
    info = path.stat()
    if not hasattr(os, "getuid"):
        return  # Windows has no numeric owners or POSIX modes
    owners = {os.getuid(), 0} if shared else {os.getuid()}
    if info.st_uid not in owners or info.st_mode & (_OTHERS if shared else _OTHERS | _GROUP):
        text = (
            _("debe ser un directorio de este usuario o de root, en el que no pueda escribir cualquiera ({remedy})")
            if shared
            else _("debe ser un directorio de este usuario en el que nadie más pueda escribir ({remedy})")
        )
        remedy = "chown" if info.st_uid not in owners else "chmod o-w" if shared else "chmod go-w"
        raise NotOwned(errno.EPERM, text.format(remedy=remedy), str(path))


def _opener(path: str, flags: int) -> int:
    if not hasattr(os, "O_NOFOLLOW"):  # Windows
        _refuse_link(Path(path))
    try:
        descriptor = os.open(path, flags | _SAFE_FLAGS, OWN_FILE)
    except OSError as exc:
        raise OSError(exc.errno, reason(exc), str(path)) from exc
    try:
        info = os.fstat(descriptor)
        if not stat.S_ISREG(info.st_mode):
            raise _make_irregular_file_error(Path(path), info)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _refuse_link(path: Path) -> None:
    if path.is_symlink():
        raise OSError(errno.ELOOP, WORDS[errno.ELOOP], str(path))


def _make_irregular_file_error(path: Path, info: os.stat_result) -> OSError:
    kind = errno.ELOOP if stat.S_ISLNK(info.st_mode) else errno.EISDIR if stat.S_ISDIR(info.st_mode) else errno.ENXIO
    return OSError(kind, WORDS[kind], str(path))


# `open` restricted to regular files, in binary modes (`rb`, `ab`, `xb`, …) or UTF-8 text modes (`a`, `x`). A symlink or
# special file raises OSError with a readable `strerror`, without blocking.
open_bytes = cast("Callable[..., BinaryIO]", partial(open, opener=_opener))
open_text = cast("Callable[..., TextIO]", partial(open, encoding="utf-8", opener=_opener))


def get_identity(found: os.stat_result) -> tuple[int, int]:
    """Return a file's device and inode, masked to 63 bits for SQLite's signed integers (Windows uses 64)."""
    return found.st_dev & LARGEST, found.st_ino & LARGEST


class FileSignature(NamedTuple):
    """Values that change whenever a file is written or replaced. Times are epoch nanoseconds."""

    inode: int
    size: int
    modified: int
    changed: int


def read_signature(path: Path) -> FileSignature | None:
    """Return a file's signature; None if it is missing."""
    try:
        info = path.stat()
    except OSError:
        return None
    return FileSignature(info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns)
