"""One alert on its way through one channel: who has it, who lacks it, and who may have it. Times are epoch seconds."""

import hashlib
import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, runtime_checkable

from comun.config.targets import DEFAULT
from comun.store import entries
from observatorio.watch.alerts.failures import FAILURES, FailureKind, Miss, RecipientsFailed, classify_failure
from observatorio.watch.alerts.wording import FAILING_CHANNEL, INVALID_FILE

# Seconds that a recipient is left alone after each reply that does not say who has the alert. Then the attempts end.
UNCONFIRMED_PAUSES = (0.0, 30.0, 300.0, 3_600.0, math.inf)
SHORTEST_UNANSWERED_PAUSE = 30.0  # seconds
LONGEST_UNANSWERED_PAUSE = 3_600.0
PROGRESS = "progress"  # the key that a stored alert has besides its own
_LATE_WARNING = "/warning"


@runtime_checkable
class Resumable(Protocol):
    """A channel that can send an alert to only some of its recipients."""

    is_pager: bool

    def resume(
        self,
        alert: Mapping[str, Any],
        receipts: set[str],
        resting: Collection[str],
        *,
        checkpoint: Callable[[], None] | None,
    ) -> None:
        """Send what has no receipt, except to the `resting` recipients, and add receipts. Raises one of FAILURES.

        `checkpoint` is called after each new receipt, if there is more to send.
        """


class Silence(NamedTuple):
    """A period in which a recipient has confirmed no alert. It begins with an attempt that gets no reply.

    A new alert is tried at once. If it gets no reply either, it continues with the long pause. If it is confirmed, the
    earlier alerts follow at once.
    """

    since: float
    last_attempt: float

    @property
    def pause(self) -> float:
        """The seconds until the next attempt: half of the silence, within limits. Six silent minutes give three."""
        half = (self.last_attempt - self.since) / 2
        return min(max(half, SHORTEST_UNANSWERED_PAUSE), LONGEST_UNANSWERED_PAUSE)


@dataclass(slots=True)
class RecipientHistory:
    """What all the alerts of a channel have shown of each recipient."""

    accepted_at: dict[str, float] = field(default_factory=dict)
    silent_since: dict[str, float] = field(default_factory=dict)

    def record_acceptance(self, recipient: str, now: float) -> None:
        self.accepted_at[recipient] = now
        self.silent_since.pop(recipient, None)

    def extend_silence(self, recipient: str, now: float) -> Silence:
        """Record an attempt without a reply, and return the silence that it starts or continues."""
        self.silent_since[recipient] = min(self.silent_since.get(recipient, now), now)
        return Silence(self.silent_since[recipient], now)


@dataclass(slots=True)
class Delivery:
    """An alert and the results of its attempts. Recipients are hashes, because a topic or a token is a secret."""

    alert: Mapping[str, Any]
    receipts: set[str] = field(default_factory=set)  # `recipient:part` for each accepted part of the message
    unconfirmed: dict[str, list[float]] = field(default_factory=dict)  # recipient → attempts with an ambiguous reply
    missing: tuple[str, ...] = ()  # the recipients for whom the last attempt failed
    is_refused: bool = False  # whether all those who were tried refused it for good
    tried: float = 0.0
    unanswered: dict[str, Silence] = field(default_factory=dict)  # the recipients whose last attempt got no reply

    @property
    def may_have_arrived(self) -> bool:
        return bool(self.receipts or self.unconfirmed or self.unanswered)

    @property
    def was_interrupted(self) -> bool:
        """Whether this deferred alert was stored in the middle of its first attempt."""
        return bool(self.receipts) and not self.missing

    def attempt(
        self,
        deliver: Callable[[Any], None],
        now: float,
        history: RecipientHistory,
        spared: Collection[str] = (),
        checkpoint: Callable[[], None] | None = None,
    ) -> None:
        """Send the alert to those who lack it, except the `spared` recipients, and update `history`.

        Raises one of FAILURES.
        """
        self.tried = now
        resting = {name for name in (*self.unconfirmed, *self.unanswered) if self._measure_rest_of(name, now, history)}
        earlier_receipts = set(self.receipts)
        try:
            if isinstance(deliver, Resumable):
                deliver.resume(self.alert, self.receipts, resting.union(spared), checkpoint=checkpoint)
            else:
                deliver(self.alert)
                self.receipts.add(_hash_address(deliver))
        except FAILURES as exc:
            self._record_acceptances(self.receipts - earlier_receipts, now, history)
            misses = _list_misses(deliver, exc)
            self.missing = tuple(sorted(miss.recipient for miss in misses))
            new_misses = [miss for miss in misses if miss.recipient not in resting]
            self.is_refused = all(miss.kind is FailureKind.REFUSED for miss in new_misses)
            self.unanswered = {name: silence for name, silence in self.unanswered.items() if name in resting}
            if not is_pager(deliver):  # a pager drops copies by their key
                self._record_possible_copies([miss for miss in new_misses if miss.recipient not in spared], history)
            raise
        self._record_acceptances(self.receipts - earlier_receipts, now, history)

    def measure_rest(self, deliver: Callable[[Any], None], now: float, history: RecipientHistory) -> float:
        """Return the seconds for which everybody who lacks the alert must be left alone. They can be infinite."""
        missing = self.missing if isinstance(deliver, Resumable) else (_hash_address(deliver),)
        return min((self._measure_rest_of(recipient, now, history) for recipient in missing), default=0.0)

    def measure_unanswered_rest(self, now: float, history: RecipientHistory) -> float:
        """Return the seconds until a recipient who did not reply is due. They are infinite if there is none."""
        return min((self._measure_rest_of(recipient, now, history) for recipient in self.unanswered), default=math.inf)

    def _measure_rest_of(self, recipient: str, now: float, history: RecipientHistory) -> float:
        """Return what is left of a recipient's pause. It ends if they accept another alert, or the clock goes back."""
        if silence := self.unanswered.get(recipient):
            start, pause = silence.last_attempt, silence.pause
        elif attempts := self.unconfirmed.get(recipient):
            if len(attempts) > len(UNCONFIRMED_PAUSES):
                return math.inf
            start, pause = attempts[-1], UNCONFIRMED_PAUSES[len(attempts) - 1]
        else:
            return 0.0
        is_mended = history.accepted_at.get(recipient, 0.0) > start
        if is_mended or now < start:
            return 0.0
        return max(0.0, start + pause - now)

    @staticmethod
    def _record_acceptances(new_receipts: Collection[str], now: float, history: RecipientHistory) -> None:
        for receipt in new_receipts:
            recipient, _separator, _part = receipt.partition(":")
            history.record_acceptance(recipient, now)

    def _record_possible_copies(self, misses: Collection[Miss], history: RecipientHistory) -> None:
        for miss in misses:
            if miss.kind is FailureKind.UNANSWERED:
                self.unanswered[miss.recipient] = history.extend_silence(miss.recipient, self.tried)
            elif miss.kind is FailureKind.UNCONFIRMED:
                self.unconfirmed.setdefault(miss.recipient, []).append(self.tried)


def is_pager(deliver: object) -> bool:
    """Return whether a channel is an on-call service, which opens and closes incidents by their key."""
    return isinstance(deliver, Resumable) and deliver.is_pager


def plan_keys(alert: Mapping[str, Any]) -> dict[str, bool]:
    """Return the suffix of each pager's key that an alert is about, and whether it leaves that key open.

    A service drops the repeats of a key, so the warning and each real outage have their own. Whichever opened the
    incident has no suffix.
    """
    warning = _LATE_WARNING if alert.get("began_as_outage") else ""
    outage = _name_escalation(alert)
    if _ends_incident(alert):
        return dict.fromkeys([outage or warning, warning, ""], False)
    if alert.get("recovered"):
        return {outage: False} if outage else {"": False, _LATE_WARNING: True}
    return {outage or warning: True}


def _ends_incident(alert: Mapping[str, Any]) -> bool:
    return alert.get("status") in ("available", "removed")


def _name_escalation(alert: Mapping[str, Any]) -> str:
    return f"/escalation{alert.get('ended_outages', '')}" if alert.get("escalated") else ""


def list_replaced_subjects(alert: Mapping[str, Any], *, per_incident: bool) -> set[str]:
    """Return an alert's subject, and that of the real outage which it ends together with the incident."""
    subject = name_subject(alert, per_incident=per_incident)
    is_last = per_incident and _ends_incident(alert)
    return {subject, subject + _name_escalation(alert)} if is_last else {subject}


def name_subject(alert: Mapping[str, Any], *, per_incident: bool) -> str:
    """Return what an alert is about. It replaces an undelivered alert with the same subject.

    In a chat, an old "recovered" must not follow a new "down". A pager needs the end of each incident, and of each
    real outage in it: `per_incident`.
    """
    target = alert.get("target", DEFAULT)
    if per_incident:
        return f"{target}/{alert.get('first_failure')}" + ("" if _ends_incident(alert) else _name_escalation(alert))
    if target:
        return str(target)
    code = alert["cause"]["code"]
    if code == FAILING_CHANNEL:
        return f"/{code}/{alert['cause']['detail'].partition(':')[0]}"
    return f"/{code}" if code == INVALID_FILE else "/monitoring"


def encode_delivery(delivery: Delivery) -> dict[str, Any]:
    """Return the alert with its progress under one more key, ready for JSON.

    The progress says which recipients have the alert. So after a restart or an upgrade, it goes only to the others, as
    long as the channel's URL is the same.
    """
    progress = {
        "receipts": sorted(delivery.receipts),
        "unconfirmed": delivery.unconfirmed,
        "missing": delivery.missing,
        "is_refused": delivery.is_refused,
        "tried": delivery.tried,
        "unanswered": delivery.unanswered,
    }
    return {**delivery.alert, PROGRESS: progress}


def decode_delivery(stored: Mapping[str, Any]) -> Delivery:
    """Decode a stored alert. Earlier releases stored no progress. Raises one of `entries.DECODE_ERRORS`."""
    alert = dict(stored)
    entries.parse_time(alert["since"])
    name_subject(alert, per_incident=False)  # an alert without a subject could never be settled
    progress = alert.pop(PROGRESS, None)
    if progress is None:
        return Delivery(alert)
    unconfirmed = {
        name: list(map(entries.parse_time, times)) for name, times in progress["unconfirmed"].items() if times
    }
    if "unanswered" in progress:
        unanswered = {name: Silence(*map(entries.parse_time, times)) for name, times in progress["unanswered"].items()}
    else:  # release 1.7.0 stored both kinds of attempt as unconfirmed; the next attempt tells them apart
        unanswered = {name: Silence(times[0], times[-1]) for name, times in unconfirmed.items()}
    return Delivery(
        alert,
        set(map(entries.parse_text, progress["receipts"])),
        unconfirmed,
        tuple(map(entries.parse_text, progress["missing"])),
        bool(progress["is_refused"]),
        entries.parse_time(progress["tried"]),
        unanswered,
    )


def hash_values(*values: object) -> str:
    return hashlib.sha256(ascii(values).encode()).hexdigest()[:12]


def _list_misses(deliver: object, failure: Exception) -> Collection[Miss]:
    if isinstance(failure, RecipientsFailed):
        return failure.misses
    return [Miss(_hash_address(deliver), failure, classify_failure(failure))]


def _hash_address(deliver: object) -> str:
    """Identify the only recipient of a webhook or command by the address that its `partial` binds."""
    return hash_values(getattr(deliver, "args", ()))
