"""Seeded systems whose API answers 202, and whose workers take the jobs from a queue. Times are seconds.

Each keeps its own record of when every job ended. `simulate_run` plays one on a virtual clock, and `serve` runs it.
"""

import heapq
import json
import queue
import random
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from math import ceil, inf
from pathlib import Path

from comun.messages import Status
from experimento.account.sightings import PacedSightings, Sightings
from experimento.runs.events import Event, EventKind
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from tests.support.made_outage import INJECTION, at

WITNESSES = {
    "file": "file = \"done.log\"\nline = 'done (\\d+)'",
    "sql": 'sql = "SELECT id FROM done WHERE id IN :ids"\ndatabase = "sqlite:///done.sqlite3"',
    "url": 'url = "{url}/jobs/{{id}}"\nwhere = {{ "/state" = "done" }}',
    "command": "command = \"cut -d ' ' -f 2 done.log\"",
}


@dataclass(frozen=True)
class QueueSystem:
    """The fault stops the first worker for `outage` seconds."""

    witness: str = "file"
    takeover: float = inf  # a spare worker starts this long after the fault
    outage: float = 12.0
    flush_every: float = 0.0  # the output is buffered
    job_time: float = 0.01
    slow_share: float = 0.0  # of the jobs, which wait twice the deadline for another service
    reading_time: float = 0.002
    blind_time: float = 0.0  # the witness fails for this long, from a second after the fault
    rate: float = 20.0
    is_poisson: bool = False
    deadline: float = 2.0
    seed: int = 0


def draw_system(seed: int) -> QueueSystem:
    rng = random.Random(seed)
    witness = rng.choice(["file", "sql", "url"])
    return QueueSystem(
        witness=witness,
        takeover=rng.choice([0.0, 0.0, 0.3, 1.8, 5.0, inf, inf]),
        outage=rng.choice([8.0, 12.0]),
        flush_every=rng.choice([0.0, 0.0, 0.5, 3.0, 11.0]) if witness == "file" else 0.0,
        job_time=rng.choice([0.002, 0.01, 0.02]),
        slow_share=rng.choice([0.0, 0.0, 0.0, 0.005]),
        reading_time=rng.choice([0.002, 0.002, 0.03]),
        blind_time=rng.choice([0.0, 0.0, 0.0, 4.0]),
        rate=rng.choice([15.0, 20.0, 30.0]),
        is_poisson=rng.random() < 0.3,
        seed=seed,
    )


@dataclass
class Simulation:
    run: Run
    ends: dict[str, int]  # the system's own record, in the run's microseconds
    questions: list[float]  # when the witness was asked about one id


def simulate_run(system: QueueSystem, seconds: float = 32.0) -> Simulation:
    rng = random.Random(system.seed)
    arrivals = [0.0]
    while arrivals[-1] < seconds:
        arrivals.append(arrivals[-1] + (rng.expovariate(system.rate) if system.is_poisson else 1 / system.rate))
    ends = _simulate_workers(system, arrivals, rng)
    period = system.flush_every
    visible = {job: ceil(end / period) * period if period else end for job, end in ends.items()}

    sightings = PacedSightings(round(system.deadline * 1e6)) if system.witness == "url" else Sightings()
    unseen = [(arrival, str(job)) for job, arrival in enumerate(arrivals)]
    questions: list[float] = []
    now = 0.0
    while unseen or sightings.pending:
        while unseen and unseen[0][0] + 0.002 <= now:
            arrival, job = heapq.heappop(unseen)
            sightings.add_request(job, at(arrival))
        jobs = sightings.choose_requests(at(now), is_load_over=not unseen)
        questions += [now] * len(jobs)
        end = now + system.reading_time
        moment = rng.uniform(now, end)
        if jobs and not 0 <= now - INJECTION - 1 < system.blind_time:
            sightings.add_reading(at(now), at(end), {job: visible[job] <= moment for job in jobs})
        now = end + rng.uniform(0.05, 0.055)

    records = [
        Record(str(job), at(arrival), at(arrival), at(arrival + 0.002), RequestOutcome.ACCEPTED, 202)
        for job, arrival in enumerate(arrivals)
    ]
    plan = {"experiment": "jobs", "model": "open", "hops": [], "deadline": system.deadline, "timed_by_witness": True}
    if sightings.may_be_buffered:
        plan["buffered_witnesses"] = [system.witness]
    undo = at(INJECTION + system.outage)
    run = Run(
        "jobs",
        records,
        dict.fromkeys(ends, Trail(Status.AVAILABLE, ())),
        {"accepted": len(ends), "available": len(ends)},
        plan,
        [Event(EventKind.INJECTED, "dead", at(INJECTION)), Event(EventKind.UNDONE, "dead", undo + 20_000)],
        injections=[{"injected": at(INJECTION + 0.01), "undoing": undo}],
        ends={job: sightings.bound_end(job, at(now)) for job in ends},
    )
    return Simulation(run, {job: at(end) for job, end in ends.items()}, questions)


def _simulate_workers(system: QueueSystem, arrivals: list[float], rng: random.Random) -> dict[str, float]:
    back = INJECTION + min(system.outage, system.takeover)
    ends = {}
    free = 0.0
    for job, arrival in enumerate(arrivals):
        start = max(arrival + 0.002, free)
        free = (back if INJECTION <= start < back else start) + system.job_time * rng.uniform(0.5, 1.5)
        ends[str(job)] = free + 2 * system.deadline * (rng.random() < system.slow_share)
    return ends


@dataclass
class ServedSystem:
    """A running system, without slow jobs or a failing witness. The file `dead.log` stops its first worker."""

    system: QueueSystem
    folder: Path
    url: str = ""
    accepted: dict[str, float] = field(default_factory=dict)  # its own record, in epoch seconds
    ended: dict[str, float] = field(default_factory=dict)
    questions: list[float] = field(default_factory=list)

    def count_late(self) -> int:
        return sum(self.ended.get(job, inf) - start > self.system.deadline for job, start in self.accepted.items())

    def write_experiment(self, require: str, load: str) -> Path:
        (self.folder / "workers.ini").write_text(f"takeover = {self.system.takeover}\n")
        witness = WITNESSES[self.system.witness].format(url=self.url)
        path = self.folder / "experiment.toml"
        path.write_text(
            f'name = "jobs"\n[put]\nmethod = "POST"\nurl = "{self.url}/jobs"\n'
            '[request]\nid = { json = "/id" }\nwhere = { "/ok" = true }\n'
            f'[[witness]]\n{witness}\n[load]\nrate = "{self.system.rate}/s"\n{load}\n'
            '[[fault]]\nname = "dead"\ninject = "touch dead.log"\nundo = "rm dead.log"\n'
            f'confirm_command = "test ! -e dead.log"\nlasts = "{self.system.outage}s"\n[require]\n{require}\n'
        )
        return path


@contextmanager
def serve(system: QueueSystem, folder: Path, port: int = 0) -> Iterator[ServedSystem]:
    served = ServedSystem(system, folder)
    jobs = queue.Queue[str]()
    numbers = count(1)
    stop = threading.Event()
    lines = queue.SimpleQueue[str]()
    with closing(sqlite3.connect(folder / "done.sqlite3")) as database:
        database.execute("CREATE TABLE IF NOT EXISTS done (id INTEGER)")

    class Api(BaseHTTPRequestHandler):
        def do_POST(self):
            job = str(next(numbers))
            served.accepted[job] = time.time()
            jobs.put(job)
            self.answer(202, {"id": job, "ok": True})

        def do_GET(self):
            served.questions.append(time.time())
            state = "done" if self.path.rpartition("/")[2] in served.ended else "waiting"
            self.answer(200, {"state": state})

        def answer(self, status, body):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        def log_message(self, *_arguments):
            pass

    def flush():
        with (folder / "done.log").open("a") as log:
            log.write("".join(lines.get() for _line in range(lines.qsize())))

    def flush_in_blocks():
        while system.flush_every and not stop.wait(system.flush_every):
            flush()

    def finish(job):
        if system.witness == "sql":
            with closing(sqlite3.connect(folder / "done.sqlite3")) as database, database:
                database.execute("PRAGMA synchronous = OFF")
                database.execute("INSERT INTO done VALUES (?)", (job,))
        lines.put(f"done {job}\n")
        if not system.flush_every:
            flush()
        served.ended[job] = time.time()

    def has_worker():
        try:
            return time.time() - (folder / "dead.log").stat().st_mtime >= system.takeover
        except FileNotFoundError:
            return True

    def work():
        while not stop.is_set():
            if not has_worker():
                stop.wait(0.01)
                continue
            with suppress(queue.Empty):
                job = jobs.get(timeout=0.01)
                stop.wait(system.job_time)
                finish(job)

    with ThreadingHTTPServer(("127.0.0.1", port), Api) as server:
        served.url = f"http://127.0.0.1:{server.server_port}"
        threads = [threading.Thread(target=target) for target in (server.serve_forever, work, flush_in_blocks)]
        for thread in threads:
            thread.start()
        try:
            yield served
        finally:
            stop.set()
            server.shutdown()
            for thread in threads:
                thread.join()
