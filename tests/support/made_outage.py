"""Simulate a load against a service whose outage is known. Times are seconds from the start of the load."""

import heapq
import random
from dataclasses import dataclass
from math import inf

from experimento.runs.events import Event, EventKind
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from tests.support.made_run import START

INJECTION = 7.0


def at(seconds: float) -> int:
    return START + round(seconds * 1e6)


@dataclass(frozen=True)
class Service:
    """A service that is down during `spans`, for the share `broken` of its requests."""

    spans: tuple[tuple[float, float], ...] = ()
    mode: str = "error"  # or "refuse", "pause" (it answers when it is back), or "hang" (it never answers)
    broken: float = 1.0
    usual: float = 0.0  # the share that gets a 500 at any time
    latency: float = 0.005
    timeout: float = 3.0  # the client's

    def answer(self, time: float, rng: random.Random) -> tuple[float, RequestOutcome]:
        """Return when and how a request ends."""
        done = time + self.latency * rng.lognormvariate(0, 0.4)
        outcome = RequestOutcome.REFUSED if rng.random() < self.usual else RequestOutcome.ACCEPTED
        back = next((end for start, end in self.spans if start <= time < end), None)
        if back is None or rng.random() >= self.broken:
            return done, outcome
        if self.mode in ("error", "refuse"):
            return done, RequestOutcome.REFUSED if self.mode == "error" else RequestOutcome.FAILED
        done += back - time if self.mode == "pause" else inf
        return (done, outcome) if done < time + self.timeout else (time + self.timeout, RequestOutcome.UNKNOWN)


def simulate_load(
    service: Service, *, seed: int = 1, rate: float = 50, users: int = 0, seconds: float = 27, hold: float = 10
) -> Run:
    """Return a run whose fault is injected at INJECTION. With `users`, each waits for its answer and then pauses."""
    rng = random.Random(seed)
    pause = users / rate
    due = sorted(rng.random() * pause for _ in range(users)) or [rng.random() / rate]
    records = []
    while (time := heapq.heappop(due)) < seconds:
        done, outcome = service.answer(time, rng)
        records.append(Record(None, at(time), at(time), at(done), outcome, None))
        heapq.heappush(due, done + pause * rng.uniform(0.5, 1.5) if users else time + 1 / rate)
    events = [
        Event(EventKind.INJECTED, "crash", at(INJECTION)),
        Event(EventKind.UNDONE, "crash", at(INJECTION + hold + 0.02)),
    ]
    plan = {"experiment": "shop", "model": "closed" if users else "open"}
    injection = {"injected": at(INJECTION + 0.01), "undoing": at(INJECTION + hold)}
    return Run("crash", records, plan=plan, events=events, injections=[injection])
