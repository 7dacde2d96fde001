"""A writer that cuts lines, rotates, truncates, stalls and reuses ids, and keeps its own record of what it wrote."""

import os
import random
import sqlite3
from contextlib import closing
from pathlib import Path

HARMLESS = ("write", "write", "write", "cut", "stall", "reuse")
ROTATIONS = ("rename", "rename_twice", "empty", "trim", "trim_in_place", "delete")


class SeededWriter:
    """Writes `done ID` lines. Its clock moves only when it acts or is read, by a microsecond."""

    actions = HARMLESS

    def __init__(self, folder: Path, seed: int) -> None:
        self.folder = folder
        self.draw = random.Random(seed)
        self.time = 0
        self.record = []  # the text of each entry, and when it was complete
        self._count = 0

    def now(self):
        self.time += 1
        return self.time

    def write(self, text=None):
        self._count += 1
        text = text or f"done {self._count}"
        self.store(text)
        self.record.append((text, self.now()))

    def cut(self):
        self.write()

    def stall(self):
        self.time += self.draw.choice([10_000, 400_000, 5_000_000])

    def reuse(self):
        self.write(self.draw.choice(self.record)[0] if self.record else None)

    def store(self, text):
        raise NotImplementedError

    def act(self, read):
        """Take one step. `read` is called where a reader may come between two parts of it."""
        self.read = read
        action = self.draw.choice(self.actions)
        getattr(self, action)()
        if action in ROTATIONS:  # a file that comes and goes between two readings may leave no trace
            self._append("")
            read()


class FileWriter(SeededWriter):
    def __init__(self, folder, seed, actions=HARMLESS):
        super().__init__(folder, seed)
        self.actions = actions
        self.path = folder / "done.log"
        self.ending = self.draw.choice(["\n", "\r\n"])
        self.ends_line_late = self.draw.random() < 0.3  # it writes the ending, and then the text
        if "empty" in actions:
            self._append("")

    def _append(self, text):
        with self.path.open("ab") as file:
            file.write(text.encode())
        os.utime(self.path, ns=(0, self.now() * 1_000))

    def store(self, text):
        self._append(self.ending + text if self.ends_line_late else text + self.ending)

    def cut(self):
        """Write `done 12`, and later `0`."""
        self._count += 1
        text = f"done {self._count}0000"
        self._append(self.ending * self.ends_line_late + text[:-4])
        self.read()
        self.stall()
        self.read()
        self._append(text[-4:] + self.ending * (not self.ends_line_late))
        self.record.append((text, self.now()))

    def rename(self):
        if self.path.exists():
            self.path.rename(self.folder / f"{self.draw.getrandbits(32):x}.old")

    def rename_twice(self):
        self.rename()
        self.write()
        self.rename()
        self.write()

    def empty(self):
        self.path.write_bytes(b"")
        self._append("")

    def delete(self):
        self.path.unlink(missing_ok=True)

    def _read_tail(self):
        lines = self.path.read_bytes().splitlines(keepends=True) if self.path.exists() else []
        return b"".join(lines[-self.draw.randint(1, 30) :])

    def trim(self):
        new = self.folder / "new"
        new.write_bytes(self._read_tail())
        new.replace(self.path)

    def rebuild(self):
        """Empty the file, and write its lines back in two parts, at once or after a while."""
        lines = self.path.read_bytes().splitlines(keepends=True) if self.path.exists() else []
        self.empty()
        middle = self.draw.randint(0, len(lines))
        for part in (lines[:middle], lines[middle:]):
            self.read()
            self.stall()
            self._append(b"".join(part).decode())
        self.read()

    def trim_in_place(self):
        tail = self._read_tail()
        self.empty()
        middle = self.draw.randint(0, len(tail))
        for part in (tail[:middle], tail[middle:]):
            self.read()
            self._append(part.decode())


class TableWriter(SeededWriter):
    def __init__(self, folder, seed):
        super().__init__(folder, seed)
        self.database = "sqlite:///done.db"

    def store(self, text):
        with closing(sqlite3.connect(self.folder / "done.db", timeout=0)) as db, db:
            db.execute("PRAGMA synchronous = OFF")
            db.execute("CREATE TABLE IF NOT EXISTS done (id)")
            db.execute("INSERT INTO done VALUES (?)", (text,))


class CallbackWriter(SeededWriter):
    """Hands each id to a function, such as one that stores it in Redis."""

    def __init__(self, folder, seed, store_id):
        super().__init__(folder, seed)
        self._store_id = store_id

    def store(self, text):
        self._store_id(text.removeprefix("done "))
