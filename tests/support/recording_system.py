"""A simulated system that records values, read by the real sources on a simulated clock. It keeps the truth."""

import random
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from experimento.judgement.summary import summarize
from experimento.runs.logged_values import read_logged_values, write_logged_values
from experimento.runs.run_folder import Run
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence.measure_watch import open_measure
from experimento.system.file.measure_table import Measure
from tests.support.made_run import START
from tests.support.simulated_commands import BadReading, FollowingCommand, ListingCommand, simulate_commands

STEP = 20_000  # microseconds between two values
LIMIT = 100  # ms
SPELLINGS = {
    "point": lambda ms: f"{ms:.1f}",
    "three places": lambda ms: f"{ms:.3f}",
    "comma": lambda ms: f"{ms:.1f}".replace(".", ","),
    "comma, three places": lambda ms: f"{ms:.3f}".replace(".", ","),
    "exponent": lambda ms: f"{ms:e}",
    "thousands": lambda ms: f"{ms:,.0f}",
    "thousands with a point": lambda ms: f"{ms:,.0f}".replace(",", "."),
    "own unit": lambda ms: f"{ms / 1000:.4f}s",
}
ANSWERS = (("true", "false"), ("True", "False"), ("1", "0"), ("sí", "no"))
SOURCES = ("log", "listing", "followed", "sql")
MISHAPS = ("", "", "renamed", "emptied", "unreadable", "buffered", "bad reading", "late history")


@dataclass
class RecordingSystem:
    """A good value is a yes, or a time below LIMIT. Those from before the run are the opposite of most new ones."""

    is_time: bool = True
    source: str = "log"
    spelling: str = "point"
    mishap: str = ""
    size: int = 300
    bad_share: float = 0.0
    bad_from: float = 0.0  # the part of the run before the first bad value
    earlier: int = 100
    seed: int = 1
    truth: list[bool] = field(default_factory=list)  # whether each value of the run was good

    @property
    def table(self) -> Measure:
        keys = {"log": "system.log"} if self.source == "log" else {"command": "show"}
        keys["line"] = r"value (?P<value>\S+) end"
        if self.source == "sql":
            keys = {"sql": "SELECT id, value FROM record", "database": "sqlite:///system.db"}
        return Measure(name="own", unit="ms" if self.is_time else "", **keys)

    def run(self, folder: Path) -> Run:
        folder.mkdir(parents=True, exist_ok=True)
        self._draw = random.Random(self.seed)
        self._answers = self._draw.choice(ANSWERS)
        self._log = folder / "system.log"
        self._buffer = b""
        self._written = 0
        self._log.touch()
        now = START
        with closing(sqlite3.connect(folder / "system.db", isolation_level=None)) as self._database:
            self._database.executescript(
                "PRAGMA synchronous = OFF; CREATE TABLE record (id INTEGER PRIMARY KEY, value)"
            )
            for _ in range(self.earlier):
                self._record(is_good=self.bad_share > 0.05)
            commands = {"show": self._make_command(lambda: (now - START) / 1e6)}
            with simulate_commands(commands), open_measure(self.table, folder, lambda: now) as reader:
                for number in range(self.size):
                    self.truth.append(number < self.bad_from * self.size or self._draw.random() >= self.bad_share)
                    self._record(is_good=self.truth[-1], may_be_unreadable=self.mishap == "unreadable")
                    if self._suffer_mishap(number):
                        continue
                    now += STEP
                    reader.poll()
                now += STEP
                reader.read_until(now)
                write_logged_values(folder, [reader.collect(now)])
        plan = {"no_load": True, "experiment": "made", "measures": {"own": self.table.unit}}
        return Run("made", [], plan=plan, logged=read_logged_values(folder))

    def _make_command(self, seconds):
        if self.source == "followed":
            return FollowingCommand(self._log, seconds, (0.5,) if self.mishap == "late history" else (-1,))
        return ListingCommand(self._log, seconds, BadReading(1) if self.mishap == "bad reading" else None)

    def _record(self, *, is_good: bool, may_be_unreadable: bool = False) -> None:
        text = self._answers[not is_good]
        if self.is_time:
            text = SPELLINGS[self.spelling](self._draw.uniform(2, 90) if is_good else self._draw.uniform(1_010, 3_000))
        if may_be_unreadable and not is_good:
            text = "None"
        self._written += 1
        if self.source == "sql":
            self._database.execute("INSERT INTO record (value) VALUES (?)", (text,))
            return
        self._buffer += f"{self._written} INFO value {text} end\n".encode()
        size = 4_096 if self.mishap == "buffered" else len(self._buffer)
        if len(self._buffer) >= size:
            with self._log.open("ab") as file:
                file.write(self._buffer[:size])
            self._buffer = self._buffer[size:]

    def _suffer_mishap(self, number: int) -> bool:
        """Return whether the reader misses its turn."""
        if self.source != "log":
            return False
        if self.mishap == "renamed" and number == self.size // 2:
            self._log.rename(self._log.with_suffix(".1"))
        if self.mishap == "emptied" and number == self.size - 2:
            self._log.write_bytes(b"")
        return self.mishap == "emptied" and self.size // 2 < number < self.size - 2


def draw_recording_system(seed: int, *, is_sound: bool) -> RecordingSystem:
    draw = random.Random(seed)
    return RecordingSystem(
        is_time=draw.random() < 0.7,
        source=draw.choice(("log", *SOURCES)),
        spelling=draw.choice(list(SPELLINGS)),
        mishap=draw.choice(MISHAPS),
        size=draw.randrange(150, 400),
        bad_share=draw.choice((0, 0.005)) if is_sound else draw.uniform(0.3, 1),
        bad_from=draw.choice((0, 0, 0.6, 0.75)),
        earlier=draw.choice((0, 30, 300)),
        seed=seed,
    )


def judge(run: Run, text: str = ""):
    """Return the summary under a requirement; by default, that 95 % of the values are good."""
    text = text or (f"own_p95<{LIMIT}ms" if run.plan["measures"]["own"] else "own>=95%")
    return summarize(run, [parse_requirement(text, (), run.plan["measures"])])


def make_measure(name: str, unit: str, values: list):
    """Return a stored measure without any doubt."""
    at = [number * STEP // 1_000 for number in range(len(values))]
    texts = dict.fromkeys(("unreadable_text", "ambiguous_text", "last_line", "problem"), "")
    return {
        "name": name, "unit": unit, "source": "log", "source_name": "system.log", "start": START,
        "end": START + len(values) * STEP, "at": at, "values": values, "ambiguous": [], "doubtful": {}, "held_back": 0,
        "gaps": [], **texts,
    }  # fmt: skip
