"""One alert on its way through one channel: who has it, who lacks it, and who may have it. Times are epoch seconds."""

import hashlib
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol, runtime_checkable

from comun.alerts.failures import FAILURES, FailureKind, Miss, RecipientsFailed, classify_failure
from comun.alerts.wording import FAILING_CHANNEL, INVALID_FILE
from comun.config.targets import DEFAULT
from comun.store import entries

# Seconds that a recipient is left alone after each attempt that may have reached them. Then the attempts end.
UNCONFIRMED_PAUSES = (0.0, 30.0, 300.0, 3_600.0, float("inf"))
PROGRESS = "progress"  # the key that a stored alert has besides its own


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


@dataclass(slots=True)
class Delivery:
    """An alert and the results of its attempts. Recipients are hashes, because a topic or a token is a secret."""

    alert: Mapping[str, Any]
    receipts: set[str] = field(default_factory=set)  # `recipient:part` for each accepted part of the message
    unconfirmed: dict[str, list[float]] = field(default_factory=dict)  # recipient → attempts that may have arrived
    missing: tuple[str, ...] = ()  # the recipients for whom the last attempt failed
    is_refused: bool = False  # whether all those who were tried refused it for good
    tried: float = 0.0

    @property
    def may_have_arrived(self) -> bool:
        return bool(self.receipts or self.unconfirmed)

    @property
    def was_interrupted(self) -> bool:
        """Whether this deferred alert was stored in the middle of its first attempt."""
        return bool(self.receipts) and not self.missing

    def attempt(
        self,
        deliver: Callable[[Any], None],
        now: float,
        accepted_at: dict[str, float],
        spared: Collection[str] = (),
        checkpoint: Callable[[], None] | None = None,
    ) -> None:
        """Send the alert to those who lack it, except the `spared` recipients. Raises one of FAILURES.

        `accepted_at` has the time at which each recipient last accepted any alert, and is updated.
        """
        self.tried = now
        resting = self._find_resting(now, accepted_at)
        earlier_receipts = set(self.receipts)
        try:
            if isinstance(deliver, Resumable):
                deliver.resume(self.alert, self.receipts, resting.union(spared), checkpoint=checkpoint)
            else:
                deliver(self.alert)
                self.receipts.add(_hash_address(deliver))
        except FAILURES as exc:
            misses = _list_misses(deliver, exc)
            self.missing = tuple(sorted(miss.recipient for miss in misses))
            new_misses = [miss for miss in misses if miss.recipient not in resting]
            self.is_refused = all(miss.kind is FailureKind.REFUSED for miss in new_misses)
            for miss in new_misses:
                may_have_it = miss.kind is FailureKind.UNCONFIRMED and miss.recipient not in spared
                if may_have_it and not is_pager(deliver):  # a pager drops copies by their key
                    self.unconfirmed.setdefault(miss.recipient, []).append(now)
            raise
        finally:
            accepted_at.update((receipt.partition(":")[0], now) for receipt in self.receipts - earlier_receipts)

    def is_resting(self, deliver: Callable[[Any], None], now: float, accepted_at: Mapping[str, float]) -> bool:
        """Return whether everybody who lacks the alert must be left alone for now."""
        missing = self.missing if isinstance(deliver, Resumable) else (_hash_address(deliver),)
        return bool(missing) and self._find_resting(now, accepted_at).issuperset(missing)

    def _find_resting(self, now: float, accepted_at: Mapping[str, float]) -> set[str]:
        """Return the recipients in one of UNCONFIRMED_PAUSES. Accepting another alert ends a pause, even the last."""
        resting = set()
        for recipient, times in self.unconfirmed.items():
            is_exhausted = len(times) > len(UNCONFIRMED_PAUSES)
            is_mended = accepted_at.get(recipient, 0.0) > times[-1]
            if is_exhausted or (not is_mended and 0 <= now - times[-1] < UNCONFIRMED_PAUSES[len(times) - 1]):
                resting.add(recipient)
        return resting


def is_pager(deliver: object) -> bool:
    """Return whether a channel is an on-call service, which opens and closes incidents by their key."""
    return isinstance(deliver, Resumable) and deliver.is_pager


def name_subject(alert: Mapping[str, Any], *, per_incident: bool) -> str:
    """Return what an alert is about. It replaces an undelivered alert with the same subject.

    In a chat, an old "recovered" must not follow a new "down". A pager needs the end of each incident: `per_incident`.
    """
    target = alert.get("target", DEFAULT)
    if per_incident:
        return f"{target}/{alert.get('first_failure')}"
    if target:
        return str(target)
    code = alert["cause"]["code"]
    if code == FAILING_CHANNEL:
        return f"/{code}/{alert['cause']['detail'].partition(':')[0]}"
    return f"/{code}" if code == INVALID_FILE else "/monitoring"


def encode_delivery(delivery: Delivery) -> dict[str, Any]:
    """Return the alert with its progress under one more key, ready for JSON."""
    progress = {
        "receipts": sorted(delivery.receipts),
        "unconfirmed": delivery.unconfirmed,
        "missing": delivery.missing,
        "is_refused": delivery.is_refused,
        "tried": delivery.tried,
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
    return Delivery(
        alert,
        set(map(entries.parse_text, progress["receipts"])),
        {name: list(map(entries.parse_time, times)) for name, times in progress["unconfirmed"].items() if times},
        tuple(map(entries.parse_text, progress["missing"])),
        bool(progress["is_refused"]),
        entries.parse_time(progress["tried"]),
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
