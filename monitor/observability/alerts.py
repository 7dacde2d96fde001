"""Derive the receptor's up or down state from its answers, and decide when to alert.

A receptor that is 90 % available fails one answer in ten, so a single answer never changes the state. A state change
("flip") takes `failures` consecutive failures to go down and `successes` consecutive successes to recover.

If answers fail independently with probability p, a false flip starts at a given answer with probability (1 -
p)·p^failures. The watcher examines at most RECENT answers per second (the latest ones, under load). With p = 0.1 and
the default of 10 failures, that gives at most 200 · 86,400 · 0.9 · 1e-10 = 0.0016 false flips per day: one in 1.8 years
under constant load, or one in 1,700 years at one check every 5 s.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple, TypedDict

from comun.ids import new_id, requested_at
from comun.messages import Check, Status
from monitor.observability.events import Event, noted


class Alert(TypedDict):
    """The JSON payload of a notification. `since` is in epoch seconds."""

    kind: Literal["flip", "reminder"]
    status: str
    since: float
    text: str


class Thresholds(NamedTuple):
    """The numbers of consecutive failures and successes that change the receptor's state."""

    failures: int
    successes: int


class Flip(NamedTuple):
    """A state change. `at` is the time of the first answer in the streak that caused it, in microseconds."""

    at: int
    before: Status
    after: Status


@dataclass(frozen=True, slots=True)
class Receptor:
    """The receptor's current state, and the streak of answers that contradict it."""

    status: Status | None = None  # None: no answer yet
    since: int = 0  # microseconds
    against: int = 0  # consecutive answers that contradict `status`
    against_since: int = 0  # microseconds; the start of that streak
    last: str = ""  # id of the last answer processed
    overdue: str = ""  # id of the last check counted as a failure for missing its deadline
    said: float = 0.0  # epoch seconds; time of the last alert or reminder, 0 if none

    @property
    def is_down(self) -> bool:
        return self.status in (Status.UNAVAILABLE, Status.UNANSWERED)


def follow(receptor: Receptor, checks: Sequence[Check], thresholds: Thresholds) -> tuple[Receptor, list[Flip]]:
    """Apply answers in arrival order, skipping those already processed. Return the new state and any flips.

    New answers are found by their position after `receptor.last`. Comparing ids or times would let one answer dated in
    the future hide all later ones. The very first answer sets the state without a flip.
    """
    flips: list[Flip] = []
    ids = [check.id for check in checks]
    for check in checks[ids.index(receptor.last) + 1 :] if receptor.last in ids else checks:
        receptor = replace(receptor, last=check.id)
        already_counted = check.status is Status.UNANSWERED and check.id <= receptor.overdue
        if check.status is not None and not already_counted:
            at = check.trail[0 if check.status is Status.UNANSWERED else -1]
            receptor, flip = _take(receptor, check.status, at, thresholds)
            flips += flip
    return receptor, flips


def follow_overdue(
    receptor: Receptor, ids: Iterable[str], until: float, thresholds: Thresholds
) -> tuple[Receptor, list[Flip]]:
    """Count each in-flight check requested before `until` (epoch seconds) as a failure, once.

    Used while the receptor is silent and checks miss their deadline. If the clock was set back, the marker of counted
    checks is ignored, so that it cannot hide newer ones.
    """
    flips: list[Flip] = []
    limit = new_id(int(until * 1e6), 0)
    counted_up_to = receptor.overdue if receptor.overdue < limit else ""
    for check_id in sorted(id_ for id_ in ids if counted_up_to < id_ < limit):
        receptor, flip = _take(receptor, Status.UNANSWERED, requested_at(check_id), thresholds)
        receptor = replace(receptor, overdue=check_id)
        flips += flip
    return receptor, flips


def is_silent(arrived: Sequence[Check], until: float) -> bool:
    """Return whether `arrived` has no answer from the receptor at or after `until` (epoch seconds)."""
    return all(check.trail[-1] / 1e6 < until for check in arrived if check.status is not Status.UNANSWERED)


def _take(receptor: Receptor, status: Status, at: int, thresholds: Thresholds) -> tuple[Receptor, list[Flip]]:
    before = receptor.status
    if before is None:
        return replace(receptor, status=status, since=at), []
    if (status is Status.AVAILABLE) != receptor.is_down:
        return replace(receptor, against=0), []
    since = receptor.against_since if receptor.against else at
    receptor = replace(receptor, against=receptor.against + 1, against_since=since)
    if receptor.against < (thresholds.successes if receptor.is_down else thresholds.failures):
        return receptor, []
    after = replace(receptor, status=status, since=since, against=0)
    if receptor.is_down and not receptor.said:
        return after, []  # only the very first answer made it "down", and no alert was sent
    return replace(after, said=receptor.said or at / 1e6), [Flip(since, before, status)]


def is_sure(receptor: Receptor, arrived: Sequence[Check], failures: int) -> bool:
    """Return whether the down state is certain enough for an alert.

    A state set by the very first answer needs `failures` consecutive failures first. `arrived` may include in-flight
    checks that have missed their deadline.
    """
    last = arrived[-failures:]
    return receptor.said > 0 or (len(last) == failures and all(check.status is not Status.AVAILABLE for check in last))


def reminder_due(receptor: Receptor, now: float, interval: float) -> bool:
    """Return whether a "still down" alert is due. An `interval` (seconds) of 0 disables repeats."""
    return receptor.is_down and (not receptor.said or 0 < interval <= now - receptor.said)


def flip_event(flip: Flip) -> Event:
    before, after = flip.before.name.lower(), flip.after.name.lower()
    return noted(flip.at / 1e6, "flip", before=before, after=after)


def flip_alert(flip: Flip) -> Alert:
    return {"kind": "flip", "status": flip.after.name.lower(), "since": flip.at / 1e6, "text": flip_event(flip)["text"]}


def reminder(receptor: Receptor) -> Alert:
    status = receptor.status or Status.UNAVAILABLE
    text = f"El receptor de call center sigue en el estado «{status.text}»"
    return {"kind": "reminder", "status": status.name.lower(), "since": receptor.since / 1e6, "text": text}
