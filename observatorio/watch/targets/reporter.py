"""Publish, after each poll, which targets are down and whether their checks come back."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Any

import redis

from comun.causes import Cause
from comun.config.targets import Job, Targets
from comun.messages import Status
from comun.store import heartbeat, monitoring
from comun.store.maintenance import Periods
from comun.store.monitoring import NAMES_KEPT, MonitoringReport
from comun.store.target_calls import TargetCalls
from observatorio.watch.targets.roster import WatchedTarget
from observatorio.watch.targets.state import TargetState
from observatorio.watch.targets.timetable import RATE

SETTLING_POLLS = 4  # polls for which the processes' versions may differ, because each announces its own once a second
Observed = tuple[WatchedTarget, TargetState]


class Reporter:
    """Builds the `MonitoringReport`. Times are epoch seconds."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._calls = TargetCalls(client)
        self._waiting_at: dict[str, float] = {}  # key → when a job last had no need of a check
        self._scheduled_since = 0.0
        self._versions: Mapping[str, str] = {}
        self._polls_with_versions = 0

    def restart(self, now: float) -> None:
        """Note that the scheduler spreads the checks anew, so that some targets have to wait for their turn."""
        self._scheduled_since = now

    def publish(self, observed: Sequence[Observed], targets: Targets, periods: Periods, now: float) -> None:
        """`observed` ends with the call center. Raises StoreUnavailable."""
        *named, (default, default_state) = observed
        late = self._find_late(named, targets, now)
        waited = now - self._scheduled_since
        spread = len(named) / RATE
        had_turn = [pair for pair in late if not 0 <= waited < min(pair[0].normal_gap, spread)]
        down = [pair for pair in named if pair[1].label == "down"]
        newest = max((max(state.checked, state.failed) for _target, state in named), default=0) / 1e6
        is_default_late = now - default_state.checked / 1e6 > default.normal_gap
        up = [(target, state) for target, state in named if _is_available(target, state, now)]
        in_maintenance = [(target, state) for target, state in named if periods.find_end(target.key, now) is not None]
        explained = {target.key for target, _state in (*up, *down, *had_turn, *in_maintenance)}
        others = [target for target, _state in named if target.key not in explained]
        awaiting = [target.name for target in others if self._is_waiting(target, now)]
        unconfirmed = [target.name for target in others if not self._is_waiting(target, now)]
        unchecked = [target.name for target, state in late if self._awaits_first_answer(target, state, waited, spread)]
        report = MonitoringReport(
            at=now,
            total=len(named),
            up=len(up),
            down=len(down),
            late=len(late),
            in_maintenance=periods.count_covered((target.key for target, _state in named), now),
            down_causes={target.name: state.cause for target, state in down[:NAMES_KEPT]},
            late_causes={target.name: _get_own_failure(state) for target, state in islice(had_turn, NAMES_KEPT)},
            is_stalled=bool(late) and now - newest > min(target.normal_gap for target, _state in late),
            is_call_center_silent=bool(default.interval)
            and (is_default_late or default_state.status is Status.UNANSWERED),
            versions=self._find_differing_versions(heartbeat.read_beats(self._client).values(), now),
            maintenance_causes={
                target.name: state.cause if state.failing else None for target, state in in_maintenance[:NAMES_KEPT]
            },
            awaiting_heartbeat=len(awaiting),
            awaiting_heartbeat_names=awaiting[:NAMES_KEPT],
            unconfirmed=len(unconfirmed),
            unconfirmed_names=unconfirmed[:NAMES_KEPT],
            unchecked=len(unchecked),
            unchecked_names=unchecked[:NAMES_KEPT],
        )
        monitoring.publish_report(self._client, report)

    def _awaits_first_answer(self, target: WatchedTarget, state: TargetState, waited: float, spread: float) -> bool:
        """Return whether a target's first check since the restart, `waited` seconds ago, may still be on its way."""
        interval = target.interval or 0.0
        answer_time = target.normal_gap - interval
        return state.failed / 1e6 < self._scheduled_since and 0 <= waited < min(interval, spread) + answer_time

    def _find_late(self, named: Sequence[Observed], targets: Targets, now: float) -> list[Observed]:
        """Return the targets without a recent answer. A job that waits for a call gets no checks."""
        late = [
            (target, state)
            for target, state in named
            if now - state.checked / 1e6 > target.normal_gap and not self._is_waiting(target, now)
        ]
        declared = (targets.with_key(target.key) for target, _state in late)
        jobs = [target for target in declared if target and isinstance(target.probe, Job)]
        waiting = {target.key: now for target in self._calls.list_waiting(jobs)}
        self._waiting_at |= waiting
        return [pair for pair in late if pair[0].key not in waiting]

    def _is_waiting(self, target: WatchedTarget, now: float) -> bool:
        return 0 <= now - self._waiting_at.get(target.key, 0) <= target.normal_gap

    def _find_differing_versions(self, beats: Iterable[Mapping[str, Any]], now: float) -> Mapping[str, str]:
        running = (beat for beat in heartbeat.filter_running(beats, now) if beat["targets"] is not None)
        versions = {f"{beat['role']}@{beat['host']}:{beat['pid']}": beat["targets"] for beat in running}
        is_same = set(versions.values()) == set(self._versions.values())
        self._versions = versions
        self._polls_with_versions = self._polls_with_versions + 1 if is_same else 1
        return versions if len(set(versions.values())) > 1 and self._polls_with_versions > SETTLING_POLLS else {}


def _is_available(target: WatchedTarget, state: TargetState, now: float) -> bool:
    return state.label == "up" and now - state.checked / 1e6 <= target.normal_gap


def _get_own_failure(state: TargetState) -> Cause | None:
    """Return the cause with which the receptor failed to check a target since its last real answer."""
    return state.cause if state.failed > state.checked else None
