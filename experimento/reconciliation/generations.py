"""Read the generations of a text file as one sequence: rotated files, oldest first, then the current file."""

import sqlite3
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from comun.ledger_format import Committed, has_rotated, rotated_name
from experimento.reconciliation.log_lines import Bytes
from experimento.reconciliation.text_file import TextFile


class Generations:
    """The lines of a text file across its rotations.

    Call `present.hold_against` with the mark from `db` first. The attributes are complete once `pieces` is exhausted.
    """

    def __init__(self, directory: Path, present: TextFile, db: sqlite3.Connection, generation: int) -> None:
        self._directory, self._present, self._generation = directory, present, generation
        query = "SELECT generation, number, base, length, lines FROM rotated WHERE name = ? AND compared ORDER BY 1"
        self._rotated = db.execute(query, (present.name,)).fetchall() if has_rotated(db) else []
        self.offsets: dict[int, int] = {}  # generation that was read → committed lines in those before it
        self.written = 0  # committed lines in all of them
        self.notes: list[str] = []
        self._starts: list[int] = []  # index of each file's first line in the sequence
        self._origins: list[tuple[str, int]] = []  # its name (empty for the present file), and that line's number
        self._count = 0

    def pieces(self) -> Iterator[Bytes]:
        """Yield whole lines. A rotated file that was deleted is skipped: its lines count as archived."""
        for generation, number, *extent in self._rotated:
            # During a rotation the current generation is already registered, and may have either name.
            if generation == self._generation and not self._present.is_gone:
                continue
            with ExitStack() as stack:
                file = TextFile(self._directory / rotated_name(self._present.name, number), stack, self._present.name)
                file.hold_against(Committed(0, 0, *extent))
                if not file.is_gone:
                    yield from self._read(file, generation, file.name)
        if not self._present.is_gone:
            yield from self._read(self._present, self._generation, "")
        elif self._generation not in self.offsets:
            self.notes.append(self._present.note)

    def place(self, index: int) -> str:
        """Return the line number that an editor shows for a line of the sequence, with the name of a rotated file."""
        file = max(bisect_right(self._starts, index) - 1, 0)
        name, first = self._origins[file]
        number = first + index - self._starts[file]
        return f"{number} ({name})" if name else str(number)

    def _read(self, file: TextFile, generation: int, name: str) -> Iterator[Bytes]:
        file.prepare()
        self.offsets[generation] = self.written
        self.written += file.mark.lines
        self._starts.append(self._count)
        self._origins.append((name, file.first_number()))
        yield from file.lines()
        self._count += file.count
        self.notes.append(file.note)
