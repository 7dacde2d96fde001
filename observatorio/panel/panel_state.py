"""Convert a snapshot of the store into the JSON state that the panel polls."""

from collections.abc import Collection, Iterator, Sequence
from math import isnan, nan
from typing import Literal, NamedTuple, cast

from comun import ledger_format
from comun.checks import Check
from comun.config.targets import NO_TARGETS, Targets
from comun.consumers import QueueConsumers, describe_problems, list_consumers
from comun.i18n.language import N_, _
from comun.ids import get_key
from comun.messages import DEADLINE, LEGS, PATH_HOPS, Hop, Role, Route, Status
from comun.store.heartbeat import filter_running, is_running
from comun.store.receptor_choice import find_replaced_components
from observatorio.counters.latency import BUCKETS, compute_percentiles_ms
from observatorio.counters.time_buckets import SECOND, Chunk, Count, Span, list_chunks, list_series, sum_counters
from observatorio.panel import responses
from observatorio.panel.availability import (
    VERDICT_WINDOWS,
    WINDOWS,
    Window,
    choose_verdict_window,
    count_seconds_to_prove,
    judge_window,
    measure_window,
    plan_window,
    sample_window,
)
from observatorio.panel.history import format_events
from observatorio.panel.snapshot import RECENT_ITEMS, Snapshot, compute_queue_age, count_refused_commands
from observatorio.panel.target_rows import Overview, build_summary
from observatorio.watch.targets.events import make_outage_event
from observatorio.watch.worker_restarts import detect_silences

VERSION = 1
TIMELINE = 300  # seconds
TIMELINE_COUNTERS = (
    *(Count.AVAILABLE, Count.UNAVAILABLE, Count.UNANSWERED, Count.REFUSED),
    *(Count.OVERLOADED, Count.UNCONFIRMED),  # the reasons for refusals
)
RANKS = {"median_ms": 0.5, "p95_ms": 0.95, "p99_ms": 0.99}


class Station(NamedTuple):
    """A stage of the request path in the panel's diagram, with its role, the hop it records and its input queue."""

    id: str
    role: Role
    hop: Hop | None
    queue: str | None

    @property
    def words(self) -> tuple[str, str, str]:
        """The station's name, qualifier and description, in the current language."""
        name, part, description = _WORDS[self.id]
        return _(name), part and _(part), _(description)

    @property
    def title(self) -> str:
        name, part, _description = self.words
        return f"{name} ({part})" if part else name


def _list_stations() -> Iterator[Station]:
    yield Station("api", Role.API, Hop.REQUESTED, None)
    for route in Route:
        is_only = [other.role for other in Route].count(route.role) == 1
        yield Station(route.role.id if is_only else route.name.lower(), route.role, route.hop, route.queue)


STATIONS = tuple(_list_stations())  # in path order
_WORDS = {
    "api": (N_("Monitor"), N_("API"), N_("Acepta la consulta")),
    "platform_request": (N_("Plataforma de mensajes"), N_("ida"), N_("Reenvía la solicitud")),
    "callcenter": (N_("Receptor de call center"), "", N_("Responde con su estado")),
    "platform_callback": (N_("Plataforma de mensajes"), N_("vuelta"), N_("Devuelve la respuesta")),
    "monitor": (N_("Monitor"), N_("trabajador"), N_("Recibe la respuesta")),
    "logs": (N_("Archivos"), N_("log manager"), N_("Anota cada salto y cada respuesta")),
}


class PanelPlan(NamedTuple):
    """The buckets to read for the panel's availability windows and timeline."""

    windows: dict[str, Window]
    timeline: Span

    @property
    def chunks(self) -> list[Chunk]:
        return list_chunks([self.timeline, *(span for window in self.windows.values() for span in window.spans)])


def plan_panel(now: float, deadline: float = DEADLINE) -> PanelPlan:
    """Return the buckets to read at `now` (epoch seconds)."""
    end = int(now) + 1
    windows = {name: plan_window(end - seconds, end, int(now), deadline) for name, seconds in WINDOWS.items()}
    return PanelPlan(windows, Span(SECOND, end - TIMELINE, end))


def build_state(
    facts: Snapshot,
    plan: PanelPlan,
    *,
    now: float,
    target: float,
    broker: responses.Broker,
    deadline: float = DEADLINE,
    overview: Overview | None = None,
    supervised: Collection[str] = (),
) -> responses.State:
    """Build the panel's state. `supervised` names the processes that `up` runs.

    Apart from `targets` and `incidents`, which come from `overview`, its checks and figures are the call center's.
    """
    figures = {name: measure_window(value, facts.chunks, facts.watched_since) for name, value in plan.windows.items()}
    samples = {name: sample_window(plan.windows[name], facts.chunks) for name in VERDICT_WINDOWS}
    verdict_window = choose_verdict_window(samples, target)
    if facts.write_refusal and broker["ok"]:
        broker = {**broker, "write_refusal": facts.write_refusal}
    consumers = list_consumers(facts.workers, now, supervised, facts.write_refusal)
    problems = describe_problems(consumers, facts.errors, supervised, facts.services)
    problems += [failure.describe() for failure in facts.failing_channels.values()]
    silences = map(make_outage_event, detect_silences(facts.workers, now))
    return {
        "now": now,
        "version": VERSION,
        "broker": broker,
        "deadline": deadline,
        "receptor": _describe_receptor(facts, plan, now, deadline),
        **build_summary(overview or Overview(), now),
        "requirement": {
            "metric": "service",
            "target": target,
            "window": verdict_window,
            "verdict": judge_window(plan.windows[verdict_window], facts.chunks, target),
            "total": figures[verdict_window].service.total,
            "least": count_seconds_to_prove(target),
        },
        "windows": [{"window": name, **value.as_json()} for name, value in figures.items()],
        "timeline": build_timeline(facts, plan.timeline),
        "events": format_events([*facts.events, *facts.open_outages, *silences]),
        "stations": [_describe_station(facts, now, station, consumers) for station in STATIONS],
        "problems": problems if broker["ok"] else [],
        "errors": [cast("responses.CodeError", error.to_json()) for error in facts.errors],
        "services": [cast("responses.UserService", service._asdict()) for service in facts.services],
        "outbox": {"size": facts.outbox, "oldest_ms": _estimate_longest_wait(facts, plan.timeline, now)},
        "dead_letters": facts.dead_letters,
        "failing": [
            {"process": beat["role"], "loop": loop, "error": error}
            for beat in facts.workers
            if is_running(beat, now)
            for loop, error in beat.get("failing", {}).items()
        ],
        "refused": [{"code": code, "commands": count} for code, count in count_refused_commands(facts).items()],
        "unreadable": [{"key": key, "entries": count} for key, count in facts.unreadable.items()],
        "resent": facts.totals.get("resent", 0),
        "checks": [describe_check(check, deadline) for check in facts.recent],
        "logs": list(facts.log_tail),
    }


def build_timeline(facts: Snapshot, span: Span) -> responses.Timeline:
    lists = {counter.name.lower(): list_series(span, facts.chunks, counter) for counter in TIMELINE_COUNTERS}
    return cast(responses.Timeline, {"start": span.first, "step": span.level.seconds, **lists})


def describe_check(check: Check, deadline: float = DEADLINE, targets: Targets = NO_TARGETS) -> responses.Trail:
    """Return a check as JSON. Hops that it has not reached are null, as is the duration of a check in flight."""
    status = check.status or Status.UNAVAILABLE
    hop_times = dict(check.events)
    duration = check.trail[-1] - check.trail[0] if status is not Status.IN_FLIGHT else None
    return {
        "id": check.id,
        "target": targets.name_of(get_key(check.id)),
        "status": status.name.lower(),
        "cause": check.cause.as_json() if check.cause else None,
        "late": duration is not None and duration > deadline * 1e6,
        "requested": check.trail[0] / 1e6,
        "total_ms": None if duration is None else duration / 1e3,
        "hops": [hop_times[hop] / 1e6 if hop in hop_times else None for hop in PATH_HOPS],
        "lines": format_log_lines([check]),
    }


def format_log_lines(checks: Sequence[Check]) -> list[str]:
    """Return the last `logs.txt` lines of these checks, in that file's format and local time, newest last."""
    events = [(time, hop, check.status) for check in checks for hop, time in check.events]
    return ledger_format.format_events(sorted(events)[-RECENT_ITEMS:]).splitlines()


def _describe_receptor(snapshot: Snapshot, plan: PanelPlan, now: float, deadline: float) -> responses.ReceptorJson:
    """Return the receptor's current state.

    If checks are overdue and the last answer is older than the deadline, the state is "unanswered" since that answer.
    Without traffic the last state stands, and `answered` shows its age.
    """
    status = snapshot.receptor.status
    since = snapshot.receptor.since / 1e6 or None
    answers = [check.trail[-1] for check in snapshot.recent if check.status is not Status.UNANSWERED]
    answered = max(answers) / 1e6 if answers else None
    counters = sum_counters(plan.windows["24h"].settled, snapshot.chunks)  # of the requests past their deadline
    has_overdue = snapshot.outbox > 0 and counters[Count.ACCEPTED] > sum(counters[: Count.UNANSWERED + 1])
    if has_overdue and (answered is None or now - answered > deadline):
        first = since if status is Status.UNANSWERED else snapshot.oldest and snapshot.oldest / 1e6
        status = Status.UNANSWERED
        since = answered or first
    choice = snapshot.receptor_choice
    receptor: responses.ReceptorJson = {
        "status": None if status is None else status.name.lower(),
        "since": since,
        "answered": answered,
        "is_asked": snapshot.outbox > 0 and _find_oldest_pending_second(snapshot, plan.timeline) is not None,
        "setting": choice.expected if choice else None,
        "model": choice.shown if choice else None,
        "simulated": choice is None or bool(choice.model),
    }
    if replaced := find_replaced_components(choice, snapshot.workers, now):
        receptor["replaced"] = replaced
    return receptor


_LIFECYCLE_COUNTERS = (Count.ACCEPTED, Count.UNAVAILABLE, Count.AVAILABLE, Count.UNANSWERED)


def _find_oldest_pending_second(snapshot: Snapshot, span: Span) -> int | None:
    """Return the first second of a span that has an accepted check still in flight, or None."""
    columns = [list_series(span, snapshot.chunks, counter) for counter in _LIFECYCLE_COUNTERS]
    for offset, (accepted, *ended) in enumerate(zip(*columns, strict=True)):
        if accepted > sum(ended):
            return span.first + offset
    return None


def _describe_station(
    snapshot: Snapshot, now: float, station: Station, all_consumers: Sequence[QueueConsumers]
) -> responses.Station:
    id_, role, hop, queue = station
    consumers = next((consumers for consumers in all_consumers if consumers.queue == queue), None)
    if consumers is None:
        workers = sum(beat["role"] == role.id for beat in filter_running(snapshot.workers, now))
    else:
        workers = consumers.workers
    depth = snapshot.depths[queue] if queue else None
    offset = LEGS.index(hop) * BUCKETS if hop in LEGS else len(snapshot.legs)
    latencies = compute_percentiles_ms(snapshot.legs[offset : offset + BUCKETS], RANKS)
    age = compute_queue_age(snapshot, queue, now) if queue else nan
    return {
        "id": id_,
        "title": station.title,
        "hop": hop,
        "state": _choose_station_state(snapshot, role, workers),
        "workers": workers,
        "wrong_workers": list(consumers.wrong_workers) if consumers else [],
        "supervised": bool(consumers and consumers.is_supervised),
        "has_error": any(
            error.role == role.id and not error.may_be_due_to(snapshot.services) for error in snapshot.errors
        ),
        "queue": queue,
        "depth": depth,
        "oldest_ms": None if isnan(age) else age * 1e3,
        "median_ms": latencies["median_ms"],
        "p95_ms": latencies["p95_ms"],
        "p99_ms": latencies["p99_ms"],
    }


def _choose_station_state(snapshot: Snapshot, role: Role, workers: int) -> Literal["up", "down", "unknown"]:
    if role is Role.API:  # it is serving this request
        return "up"
    if snapshot.write_refusal:
        return "unknown"
    return "up" if workers else "down"


def _estimate_longest_wait(snapshot: Snapshot, span: Span, now: float) -> float | None:
    """Estimate the age of the oldest check in flight, in milliseconds.

    The first entry of the outbox need not be the oldest after re-sends, so the per-second counters are used as well.
    """
    if not snapshot.outbox:
        return None
    since = _find_oldest_pending_second(snapshot, span)
    estimates = [snapshot.oldest, None if since is None else (since + 1) * 1_000_000]  # the end of that second
    return max((_compute_age_ms(at, now) or 0.0 for at in estimates if at is not None), default=None)


def _compute_age_ms(microseconds: int | None, now: float) -> float | None:
    return None if microseconds is None else max(0.0, now * 1e3 - microseconds / 1e3)
