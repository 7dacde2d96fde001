"""A folder that a test can roll back to what its processes have synced, as after a power cut."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.waiting import missing


class Disk:
    """Give `environment` to the processes that write below `path`."""

    def __init__(self, folder):
        if sys.platform != "linux" or shutil.which("gcc") is None:
            missing("a power cut needs gcc and LD_PRELOAD")
        self.path = folder.resolve() / "disk"
        self._copies = folder / "synced"
        self.path.mkdir(mode=0o700)
        self._copies.mkdir()
        library = folder / "power_cut.so"
        subprocess.run(["gcc", "-shared", "-fPIC", "-O1", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        self.environment = {
            "LD_PRELOAD": str(library),
            "POWER_CUT_DISK": str(self.path),
            "POWER_CUT_COPIES": str(self._copies),
        }

    def roll_back(self, keeps_unsynced=lambda path: False, ends_in_zeros=lambda path: False):
        """Leave only the synced entries of each folder, with their synced content. No process may be running.

        A file for which `keeps_unsynced` is true has all its content, as if the kernel had flushed it by itself.
        Another for which `ends_in_zeros` is true has its last length, with zeros in place of what was not synced: a
        file system may record a new length before the data.
        Every file gets a new inode.
        """
        restored = self.path.with_name("restored")
        self._restore_directory("root", self.path, restored, keeps_unsynced, ends_in_zeros)
        shutil.rmtree(self.path)
        restored.rename(self.path)

        shutil.rmtree(self._copies)
        self._copies.mkdir()
        sync_all = "import os, sys\nfor path in sys.argv[1:]: os.fsync(os.open(path, os.O_RDONLY))"
        paths = [self.path, *self.path.rglob("*")]
        subprocess.run([sys.executable, "-c", sync_all, *paths], env=os.environ | self.environment, check=True)

    def _restore_directory(self, identity, current, restored, keeps_unsynced, ends_in_zeros):
        restored.mkdir(mode=0o700)
        for line in self._read_copy(identity).decode().splitlines():
            kind, entry_identity, name = line.split(" ", 2)
            path = current / name
            if kind == "directory":
                self._restore_directory(entry_identity, path, restored / name, keeps_unsynced, ends_in_zeros)
                continue
            is_same_file = path.is_file() and entry_identity.startswith(f"{path.stat().st_ino}-")
            content = self._read_copy(entry_identity)
            if is_same_file and keeps_unsynced(path):
                content = path.read_bytes()
            elif is_same_file and ends_in_zeros(path):
                content = content.ljust(path.stat().st_size, b"\0")
            (restored / name).write_bytes(content)

    def _read_copy(self, identity):
        copy = self._copies / identity
        return copy.read_bytes() if copy.exists() else b""
