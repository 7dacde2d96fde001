"""Estimate how long the crashes will take, and announce it."""

import time
from collections.abc import Sequence
from math import ceil
from statistics import fmean

from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.trials import Trial
from experimento.output.terminal import echo
from experimento.proof.model.points import CrashPoint
from experimento.proof.model.row import CrashRow
from experimento.proof.observe.follower import Follower

_DRIFT = 0.25  # share by which the remaining time must differ from the announced one to be announced again
_NOTICEABLE = 15.0  # seconds; a smaller difference is not announced


class Forecast:
    """Announces the duration of the crashes, and corrects it when it turns out wrong."""

    def __init__(self, follower: Follower, start_seconds: float) -> None:
        self._follower = follower
        self._worker_start_seconds = start_seconds
        self._announced_end = 0.0  # on the monotonic clock

    def announce(self, points: Sequence[CrashPoint]) -> None:
        seconds = self._estimate(points, rows=())
        echo(describe_plan(points, seconds))
        self._announced_end = time.monotonic() + seconds

    def update(self, remaining: Sequence[CrashPoint], rows: Sequence[CrashRow]) -> None:
        """Announce the remaining time if it differs noticeably from the last announcement."""
        if not remaining:
            return
        next_trial = remaining[0].trial
        if next_trial.spec.is_batched and next_trial is rows[-1].point.trial:
            return  # the next crash has already been made
        seconds = self._estimate(remaining, rows)
        end = time.monotonic() + seconds
        if abs(end - self._announced_end) > max(_NOTICEABLE, _DRIFT * seconds):
            echo(_("Tiempo restante estimado: {time}.", time=spoken(ceil(seconds))))
            self._announced_end = end

    def _estimate(self, points: Sequence[CrashPoint], rows: Sequence[CrashRow]) -> float:
        seconds = estimate_seconds(points, rows, self._follower.request_seconds, self._worker_start_seconds)
        batches = {point.trial for point in points if point.trial.spec.is_batched}
        return seconds + len(batches) * self._follower.system.tables.require.deadline


def describe_plan(points: Sequence[CrashPoint], seconds: float) -> str:
    """Count the crashes and the errors apart. The errors' number is rough, since a retry adds a permanent one."""
    crashes = [point for point in points if not point.fault]
    errors = [point for point in points if point.fault]
    duration = spoken(ceil(seconds))
    error_line = _("Errores: unos {n}, en los efectos de {tasks}.", n=count(len(errors)), tasks=_name_tasks(errors))
    if not crashes:
        return _("{errors} Duración estimada: {time}.", errors=error_line, time=duration)
    crash_line = _(
        "Caídas: {n}, en los pasos de {tasks}. Reinicios: {restarts}. Duración estimada: {time}.",
        n=count(len(crashes)),
        tasks=_name_tasks(crashes),
        restarts=count(sum(point.trial.spec.needs_restart for point in crashes)),
        time=duration,
    )
    return f"{error_line}\n{crash_line}" if errors else crash_line


def _name_tasks(points: Sequence[CrashPoint]) -> str:
    return clean(", ".join(dict.fromkeys(point.task for point in points)), 500)


def estimate_seconds(points: Sequence[CrashPoint], rows: Sequence[CrashRow], request: float, start: float) -> float:
    """Estimate the seconds that the crashes take, from the mean duration of finished `rows` of the same kind.

    Without such rows, use the kind's `cost`, and the seconds that a `request` and a worker's `start` take.
    """

    def estimate_crash(trial: Trial) -> float:
        measured = [row.seconds for row in rows if row.point.trial is trial and row.was_made]
        if measured:
            return fmean(measured)
        cost = trial.spec.cost
        base = estimate_crash(Trial(cost.base)) if cost.base else request
        return base + cost.seconds + cost.worker_starts * start

    return sum(estimate_crash(point.trial) for point in points)
