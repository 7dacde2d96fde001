"""LD_PRELOAD libraries that inject system-level faults into the suite's processes."""

import shutil
import sys
from pathlib import Path

from experimento.faults.inject import sandbox
from tests.support.waiting import missing


def library(name: str, directory: Path) -> Path:
    """Compile `experimento/faults/inject/preload/<name>.c` into a directory; skip where that cannot be."""
    if sys.platform != "linux" or shutil.which("gcc") is None:
        missing(f"{name} needs gcc and LD_PRELOAD")
    return sandbox.compile_library(name, directory)


class WallClock:
    """A wall-clock offset, in seconds, that a test can change while the affected processes run."""

    def __init__(self, directory: Path, offset: float = 0) -> None:
        self._offset = directory / "offset"
        self.environment = {
            "LD_PRELOAD": str(library("wall_clock", directory)),
            "WALL_CLOCK": str(self._offset),
        }
        self.set(offset)

    def set(self, offset: float) -> None:
        """Set the offset atomically."""
        written = self._offset.with_suffix(".new")
        written.write_text(f"{offset:.0f}")
        written.replace(self._offset)
