"""Wait only once for an outbox that may not exist, and watch for one during the later trials."""

import time

from celery_accounting.effects.record import EffectKind
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.observe.effects import EffectWatcher
from celery_proof.proof.observe.follower import Follower
from celery_proof.proof.observe.probe import CONFIRMATION, Probe


class RelaySearch:
    """Decides how long a crashed task's missing effects are waited for.

    A relay that ignores one crash may still repair another. So the crashes that were not waited for share one
    observer, which lasts until the deadline of the last of them.
    """

    def __init__(self) -> None:
        self.wasted_seconds = 0.0  # those of the one wait in which no relay appeared
        self.unawaited: set[CrashPoint] = set()  # the crashes that a relay may have repaired after they were judged
        self._has_seen_relay = False
        self._has_finished = False
        self._missing: set[tuple[EffectKind, str]] = set()  # the kinds and targets that were not waited for
        self._due_at = 0.0  # on the monotonic clock

    @property
    def seconds_left(self) -> float:
        """How long a relay may still take to repair a crash that was not waited for."""
        return max(0.0, self._due_at - time.monotonic())

    def wait(self, follower: Follower, watcher: EffectWatcher, probe: Probe, evidence: Evidence) -> None:
        """Give a relay until the deadline, unless none is known and that has already been in vain."""
        began = time.monotonic()
        deadline = follower.system.tables.require.deadline
        is_likely = follower.has_relay or watcher.expects_relay or watcher.may_share_work or self._has_seen_relay
        if is_likely or self._has_finished:
            watcher.wait_for_relay(probe, evidence.crash)
        elif watcher.wait_for_relay(probe, evidence.crash, CONFIRMATION if self.wasted_seconds else deadline):
            self._has_seen_relay = True
        elif self.wasted_seconds:
            self._missing |= {(effect.kind, effect.target) for effect in follower.analyze(evidence).missing}
            self.unawaited.add(evidence.point)
            self._due_at = began + deadline
        else:
            self.wasted_seconds = time.monotonic() - began

    def finish(self, watcher: EffectWatcher, observer: Probe) -> None:
        """Wait out the last deadline. If a relay has acted, tell the watcher, so that the crashes are repeated."""

        def has_acted() -> bool:
            if self._has_seen_relay or watcher.has_swept(observer) or watcher.has_relayed(observer):
                return True
            effects = watcher.list_background_effects(observer)
            return any((effect.kind, effect.target) in self._missing for effect in effects)

        self._has_finished = True
        if self._missing and observer.wait(has_acted, self.seconds_left, is_relay=True):
            observer.follow(self.seconds_left, is_relay=True)  # let it finish the other requests too
            watcher.has_sweeper = True
        elif not watcher.has_sweeper:
            self.unawaited.clear()
