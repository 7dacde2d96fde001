"""Write synthetic `celery_accounting` journals: an API host publishes, and prefork workers run the tasks."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count, zip_longest
from pathlib import Path

from celery_accounting.event import VERSION, Role, Successor

SEGMENT_SIZE = 32 * 1024 * 1024
WORKLOADS = {  # name → the canvases that requests are drawn from
    "single": ("single",),
    "mixed": ("single", "single", "chain", "chord"),
}
_START = 1_700_000_000_000_000  # microseconds
_CONCURRENT = 16  # requests whose lines are interleaved
_CHILDREN = 8  # pool processes per worker


@dataclass
class _Process:
    host: str
    name: str
    numbers: Iterator[int] = field(default_factory=lambda: count(1))


_Line = tuple[_Process, str]  # the writer, and the columns from `kind` on


class Application:
    """A seeded application. A share of its requests has a task that fails, and another share one that retries."""

    def __init__(self, workload: str = "single", *, hosts: int = 1, failing: float = 0, retrying: float = 0) -> None:
        self._random = random.Random(1)
        self._canvases = WORKLOADS[workload]
        self._failing = failing
        self._retrying = retrying
        self._api = [self._make_process("api" if hosts > 1 else "worker1") for _ in range(4)]
        self._workers = [
            (self._make_process(f"worker{number}"), [self._make_process(f"worker{number}") for _ in range(_CHILDREN)])
            for number in range(1, max(2, hosts))
        ]
        self.tasks = self.requests = self.failed = 0

    def write(self, folder: Path, tasks: int) -> None:
        """Write at least this many tasks to `folder/journals`, and the lists `accepted.txt` and `effects.txt`."""
        journals = folder / "journals"
        journals.mkdir(parents=True)
        segments: dict[str, int] = {}
        clock = count(_START, 250)
        with (folder / "accepted.txt").open("w") as accepted, (folder / "effects.txt").open("w") as effects:
            while self.tasks < tasks:
                requests: list[list[_Line]] = []
                while len(requests) < _CONCURRENT and self.tasks < tasks:
                    request, lines, is_done = self._make_request()
                    requests.append(lines)
                    accepted.write(f"{request}\n")
                    effects.write(f"{request}\n" if is_done else "")
                texts: dict[str, list[str]] = {}
                for process, columns in (line for turn in zip_longest(*requests) for line in turn if line):
                    text = f"{VERSION}\t{process.name}\t{next(process.numbers)}\t{next(clock)}\t{columns}\n"
                    texts.setdefault(process.host, []).append(text)
                for host, host_lines in texts.items():
                    with (journals / f"{host}.{segments.setdefault(host, 1)}.tsv").open("ab") as segment:
                        segment.write("".join(host_lines).encode())
                        segments[host] += segment.tell() >= SEGMENT_SIZE

    def _make_process(self, host: str) -> _Process:
        pid = self._random.randrange(5_000_000, 6_000_000)  # above any real PID
        token = self._random.getrandbits(32)
        return _Process(host, f"{pid}.123456-4026531836-{token:08x}")

    def _make_id(self) -> str:
        text = f"{self._random.getrandbits(128):032x}"
        return f"{text[:8]}-{text[8:12]}-4{text[13:16]}-a{text[17:20]}-{text[20:]}"

    def _make_request(self) -> tuple[str, list[_Line], bool]:
        """Return a request's id, its lines, and whether it succeeds. Any failure or retry is in its last task."""
        canvas = self._random.choice(self._canvases)
        api = self._random.choice(self._api)
        request = self._make_id()
        draw = self._random.random()
        lines: list[_Line] = []
        publisher = api
        parent = ""
        root = request
        if canvas != "single":
            is_chain = canvas == "chain"
            names = ("shop.reserve", "shop.charge") if is_chain else ("shop.pack",) * 3
            ids = [self._make_id() for _ in names]
            root = ids[0]
            steps = [*zip(ids, names, strict=True), (request, "shop.ship")]
            for index, (task, name) in enumerate(steps[:-1]):
                successor = Successor(Role.CHAIN, *steps[index + 1]) if is_chain else Successor(Role.CHORD, *steps[-1])
                columns = f"{task}\t{request}\t{parent if is_chain else ''}\t{root}\t{name}"
                publisher = self._add_run(lines, publisher if is_chain else api, columns, 1, successor)
                lines.append((publisher, f"finished\t{columns}\t"))
                parent = task
            self.tasks += len(ids)
        columns = f"{request}\t{request}\t{parent}\t{root}\tshop.ship"
        runner = self._add_run(lines, publisher, columns, 1)
        if self._failing <= draw < self._failing + self._retrying:
            lines.append((runner, f"retried\t{columns}\tTimeoutError: no answer for order {self.requests}"))
            columns = f"{request}\t{request}\t{request}\t{root}\tshop.ship"
            runner = self._add_run(lines, runner, columns, 2)
        fails = draw < self._failing
        lines.append((runner, f"failed\t{columns}\tValueError: declined" if fails else f"finished\t{columns}\t"))
        self.tasks += 1
        self.requests += 1
        self.failed += fails
        return request, lines, not fails

    def _add_run(
        self, lines: list[_Line], publisher: _Process, columns: str, attempt: int, successor: Successor | None = None
    ) -> _Process:
        """Add the lines of a message up to the start of its run, and return the process that runs it."""
        worker, children = self._random.choice(self._workers)
        child = self._random.choice(children)
        lines += [
            (publisher, f"published\t{columns}\tcelery"),
            (worker, f"received\t{columns}\tcelery"),
            (child, f"started\t{columns}\tattempt {attempt}"),
        ]
        if successor:
            lines.append((child, f"expects\t{columns}\t{successor}"))
        return child
