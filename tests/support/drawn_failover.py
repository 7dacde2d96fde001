"""Draw a service with a component that fails, and its experiment. Keep a record of what really happened.

Nothing here uses the judge. Times are seconds on the simulated clock.
"""

import json
import random
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto
from functools import partial
from math import inf

from tests.support.simulated_time import SimulatedTime

FAULT = "crash"
COMPONENT_PORT = 5001
MONITOR_TIMEOUT = 10.0  # an alarm that takes longer is a miss
CLIENT_TIMEOUT = 2.0
_MONITOR_PERIOD = 1.0
_QUICK_COMMAND = 0.03


class Key(StrEnum):
    """What the experiment file offers as evidence of the fault."""

    NONE = auto()
    CONFIRM_URL = auto()
    PROCESS = auto()  # the component is a `[[process]]`
    OTHER_PROCESS = auto()  # the only `[[process]]` is one that the fault leaves alone
    COUNT_BY = auto()  # each answer names the replica that gave it


class Failure(StrEnum):
    """What a client gets during an outage."""

    REFUSAL = auto()
    ERROR = auto()
    HANG = auto()
    ERROR_BODY = auto()  # a 200 with its service's `Mark`


class Mark(StrEnum):
    """How a 200 says that something is wrong."""

    GRAPHQL = auto()
    JSON_RPC = auto()
    PARTIAL_GRAPHQL = auto()
    OK_FALSE = auto()
    STATUS_ERROR = auto()

    @property
    def is_certain(self) -> bool:
        """Whether its protocol says that the request failed."""
        return self in (Mark.GRAPHQL, Mark.JSON_RPC)


class Report(StrEnum):
    """When a request that is served has the mark, as a true report about something else."""

    NEVER = auto()
    ON_SPARE = auto()  # it says that the primary is down
    SOMETIMES = auto()  # every fifth says that its item is sold out


_BUSY = {"message": "database is busy"}
_BODIES = {  # without the mark, and with it
    Mark.GRAPHQL: ({"data": {"order": 7}, "errors": []}, {"data": None, "errors": [_BUSY]}),
    Mark.JSON_RPC: ({"jsonrpc": "2.0", "result": 7}, {"jsonrpc": "2.0", "error": {"code": -32000, **_BUSY}}),
    Mark.PARTIAL_GRAPHQL: ({"data": {"order": 7}}, {"data": {"order": None}, "errors": [_BUSY]}),
    Mark.OK_FALSE: ({"ok": True, "error": None}, {"ok": False, "error": "no replica"}),
    Mark.STATUS_ERROR: ({"status": "created", "orders": [{"failed": True}]}, {"status": "error"}),
}


@dataclass(frozen=True)
class Service:
    """How a system behaves under its fault."""

    breaks: bool = True  # False: `inject` succeeds and does nothing
    inject_delay: float = 0.0  # `inject` takes this long to signal the component
    inject_tail: float = 0.0  # and this long to return afterwards
    drain: float = 0.0  # the component goes on serving for this long after the signal
    waits_for_drain: bool = False  # `inject` does, like `docker compose stop`
    closes_port_first: bool = False  # it drains only its open connections
    cache: float = 0.0  # hides the dead component from clients for this long
    failover: float = 0.0  # clients then fail for this long, until a spare takes over
    failure: Failure = Failure.REFUSAL
    undo_time: float = 0.0  # `undo` takes this long to start the component
    start_up: float = 0.0  # which works this long after `undo` has returned
    restart: float = 0.0  # `undo` also restarts the whole service, which fails for this long
    alarm_delay: float | None = None  # from the death to the monitor's alarm, plus up to a period; None: no monitor
    neighbours_end: tuple[float, ...] = ()  # unrelated servers end this long after the first `inject` starts
    mark: Mark | None = None  # None: its bodies are not read
    report: Report = Report.NEVER


@dataclass(frozen=True)
class Experiment:
    """A service, and what its user writes and types."""

    seed: int
    service: Service
    key: Key = Key.NONE
    rate: float = 10
    arrivals: str = "constant"
    lasts: float | None = None
    masked: int | None = None  # percent
    longest_outage: float | None = None
    detection: tuple[int, float] | None = None  # a percentile and its limit
    forbids_misses: bool = False
    poll: float = 0.2  # of the monitor
    has_added_key: bool = False  # the user has added `confirm_url`, as a verdict advised
    where: str = ""  # the line of `[request]` that the user has pasted from a verdict
    options: tuple[tuple[str, str], ...] = ()

    @property
    def has_confirm_url(self) -> bool:
        return self.key is Key.CONFIRM_URL or self.has_added_key

    @property
    def is_timed(self) -> bool:
        """Whether the file names something that shows when the fault begins."""
        return self.has_confirm_url or self.key is Key.PROCESS

    def list_requirements(self) -> list[str]:
        texts = []
        if self.masked:
            texts.append(f"masked>={self.masked}%")
        if self.longest_outage:
            texts.append(f"time_without_service<{self.longest_outage:g}s")
        if self.detection:
            texts.append("detection_p{}<{:g}s".format(*self.detection))
        if self.forbids_misses:
            texts.append("misses==0")
        return texts

    def write_toml(self) -> str:
        lines = ['name = "shop"', "[put]", 'url = "http://127.0.0.1:5000/orders"']
        if self.service.mark in (Mark.GRAPHQL, Mark.PARTIAL_GRAPHQL):
            lines += ['method = "POST"', 'body = { query = "mutation { order }" }']
        if self.key is Key.COUNT_BY:
            lines += ["[request]", 'count_by = "/replica"', self.where]
        elif self.where:
            lines += ["[request]", self.where]
        lines += ["[load]", f'rate = "{self.rate:g}/s"', f'arrivals = "{self.arrivals}"']
        lines += ["[[fault]]", f'name = "{FAULT}"', 'inject = "stop primary"', 'undo = "start primary"']
        if self.lasts:
            lines.append(f'lasts = "{self.lasts:g}s"')
        if self.has_confirm_url:
            lines.append(f'confirm_url = "http://127.0.0.1:{COMPONENT_PORT}/ping"')
        if name := {Key.PROCESS: "primary", Key.OTHER_PROCESS: "gateway"}.get(self.key):
            lines += ["[[process]]", f'name = "{name}"', f'pid_file = "{name}.pid"']
        if self.service.alarm_delay is not None:
            lines += ["[monitor]", 'url = "http://127.0.0.1:5002/state"', f'poll = "{self.poll:g}s"']
            lines += [f'period = "{_MONITOR_PERIOD:g}s"', f'timeout = "{MONITOR_TIMEOUT:g}s"']
        return "\n".join(lines) + "\n"


def draw_experiment(seed: int) -> Experiment:
    rng = random.Random(seed)
    service = _draw_service(rng)
    subjects = rng.choice([{"masked"}, {"outage"}, {"masked", "outage"}])
    if service.alarm_delay is not None and rng.random() < 0.7:
        of_monitor = rng.choice([{"detection"}, {"misses"}, {"detection", "misses"}])
        subjects = of_monitor | subjects if rng.random() < 0.3 else of_monitor
    is_repeated = bool(subjects & {"detection", "misses"})
    return Experiment(
        seed,
        service,
        key=rng.choice([*Key, Key.NONE, Key.CONFIRM_URL]),
        rate=rng.choice([2, 5] if is_repeated else [2, 5, 10, 20, 40]),
        arrivals=rng.choice(["constant", "constant", "poisson"]),
        lasts=rng.choice([None, None, 5, 10] if is_repeated else [None, None, None, 2, 5, 10, 45]),
        masked=rng.choice([80, 90, 95]) if "masked" in subjects else None,
        longest_outage=rng.choice([2, 3, 5, 10]) if "outage" in subjects else None,
        detection=(rng.choice([50, 80, 90]), rng.choice([3, 5])) if "detection" in subjects else None,
        forbids_misses="misses" in subjects,
    )


def draw_marked_experiment(seed: int) -> Experiment:
    """Draw a service whose failures are a 200 with a mark of an error, or whose marks are all true reports."""
    experiment = draw_experiment(seed)
    rng = random.Random(f"marks {seed}")
    mark = list(Mark)[seed % len(Mark)]
    if mark.is_certain or rng.random() < 0.5:
        failover = experiment.service.failover or rng.choice([0, round(rng.uniform(2, 12), 2), inf])
        service = replace(experiment.service, mark=mark, failure=Failure.ERROR_BODY, failover=failover)
    else:
        service = replace(experiment.service, mark=mark, report=rng.choice([Report.ON_SPARE, Report.SOMETIMES]))
    return replace(experiment, service=service)


def _draw_service(rng: random.Random) -> Service:
    def sometimes(chance: float, low: float, high: float) -> float:
        return round(rng.uniform(low, high), 2) if rng.random() < chance else 0.0

    draw = partial(sometimes, 1)
    drain = sometimes(0.45, 0, 20)
    return Service(
        breaks=rng.random() > 0.1,
        inject_delay=sometimes(0.15, 0.5, 4),
        inject_tail=sometimes(0.15, 0.5, 4),
        drain=drain,
        waits_for_drain=bool(drain) and rng.random() < 0.3,
        closes_port_first=bool(drain) and rng.random() < 0.35,
        cache=sometimes(0.25, 1, rng.choice([5, 30])),
        failover=rng.choice([0, 0, 0, draw(0.1, 1.5), draw(2, 12), inf]),
        failure=rng.choice([Failure.REFUSAL, Failure.ERROR, Failure.HANG]),
        undo_time=sometimes(0.25, 0.5, 5),
        start_up=sometimes(0.3, 0.2, 3),
        restart=sometimes(0.15, 0.3, 4),
        alarm_delay=rng.choice([None, None, None, draw(0.1, 1), draw(0.1, 1), draw(2, 12), inf]),
        neighbours_end=tuple(sometimes(0.7, 0, 8) for _server in range(rng.choice([0, 0, 1, 2]))),
    )


@dataclass
class Episode:
    """What one `inject` did. A time is infinite if its event has not been caused, or `undo` has prevented it."""

    commanded: float
    returned: float
    port_closed: float
    died: float
    alarm_delay: float  # also if `undo` came before the alarm
    undoing: float = inf
    repaired: float = inf


@dataclass(frozen=True)
class Outage:
    """A time in which every request fails."""

    start: float
    end: float
    cut_at: float = -inf  # when the `undo` began without which it would have gone on


@dataclass(frozen=True)
class Request:
    sent: float
    is_served: bool


@dataclass
class World:
    """A running service, and the record of what happens to it."""

    service: Service
    clock: SimulatedTime
    rng: random.Random
    episodes: list[Episode] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)

    def inject(self) -> None:
        service = self.service
        now = self.clock.seconds
        signalled = now + service.inject_delay + _QUICK_COMMAND / 2
        died = signalled + service.drain
        returned = (died if service.waits_for_drain else signalled) + service.inject_tail + _QUICK_COMMAND / 2
        port_closed = signalled if service.closes_port_first else died
        if not service.breaks:
            port_closed = died = inf
        delay = inf if service.alarm_delay is None else service.alarm_delay + self.rng.random() * _MONITOR_PERIOD
        if not self.is_alive():  # the component has not come back from the last one, so there is nothing to signal
            port_closed = died = inf
        self.episodes.append(Episode(now, returned, port_closed, died, delay))
        self.clock.sleep(returned - now)

    def undo(self) -> None:
        """Start the component. A new one replaces one that is still draining, and nobody notices."""
        episode = self.episodes[-1]
        duration = self.service.undo_time + _QUICK_COMMAND
        episode.undoing = self.clock.seconds
        episode.repaired = episode.undoing + duration + self.service.start_up
        if episode.died > episode.undoing:
            episode.died = inf
        if episode.port_closed > episode.undoing:
            episode.port_closed = inf
        self.clock.sleep(duration)

    def is_alive(self) -> bool:
        return not any(episode.died <= self.clock.seconds < episode.repaired for episode in self._list_recent())

    def count_deaths(self) -> int:
        return sum(episode.died <= self.clock.seconds for episode in self.episodes)

    def is_listening(self) -> bool:
        return not any(episode.port_closed <= self.clock.seconds < episode.repaired for episode in self._list_recent())

    def list_neighbours(self) -> list[int]:
        """Return the ports of the unrelated servers that still run."""
        elapsed = self.clock.seconds - self.episodes[0].commanded if self.episodes else -inf
        return [port for port, end in enumerate(self.service.neighbours_end, 4000) if elapsed < end]

    def is_alarm_on(self) -> bool:
        """The monitor misses the component's heartbeat, and clears its alarm one period after the repair."""
        for episode in self._list_recent():
            alarm = episode.died + episode.alarm_delay
            if alarm < episode.repaired and alarm <= self.clock.seconds < episode.repaired + _MONITOR_PERIOD:
                return True
        return False

    def find_replica(self) -> str | None:
        """Return who would answer a request now; None if it would fail."""
        now = self.clock.seconds
        recent = self._list_recent()
        if any(outage.start <= now < outage.end for episode in recent for outage in self._list_outages_of(episode)):
            return None
        is_on_spare = any(episode.died + self.service.cache <= now < episode.repaired for episode in recent)
        return "spare" if is_on_spare else "primary"

    def write_body(self, replica: str | None) -> bytes | None:
        """Return the body of the 200 that this replica, or none, answers; None if the service has no such body."""
        service = self.service
        if service.mark is None or not (replica or service.failure is Failure.ERROR_BODY):
            return None
        is_report = {
            Report.NEVER: False,
            Report.ON_SPARE: replica == "spare",
            Report.SOMETIMES: len(self.requests) % 5 == 0,
        }[service.report]
        plain, marked = _BODIES[service.mark]
        document = marked if is_report or not replica else plain
        return json.dumps({**document, "replica": replica} if replica else document).encode()

    def list_outages(self) -> list[Outage]:
        """Return the outages in time order. Two that overlap are one."""
        outages: list[Outage] = []
        parts = (outage for episode in self.episodes for outage in self._list_outages_of(episode))
        for part in sorted(parts, key=lambda outage: outage.start):
            if outages and part.start <= outages[-1].end:
                last = outages.pop()
                outages.append(Outage(last.start, max(last.end, part.end), max(last.cut_at, part.cut_at)))
            else:
                outages.append(part)
        return outages

    def _list_outages_of(self, episode: Episode) -> list[Outage]:
        outages = []
        start = episode.died + self.service.cache
        takeover = start + self.service.failover
        if start < min(takeover, episode.repaired):
            cut_at = episode.undoing if episode.repaired < takeover else -inf
            outages.append(Outage(start, min(takeover, episode.repaired), cut_at))
        if self.service.restart and episode.undoing < inf:
            outages.append(Outage(episode.undoing, episode.undoing + self.service.restart))
        return outages

    def _list_recent(self) -> list[Episode]:
        """Return the episodes that can still have an effect."""
        return self.episodes[-4:]
