"""Estimate how long the crashes will take, and announce it."""

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from math import ceil
from statistics import fmean
from typing import NamedTuple

from celery_proof.proof.inject.injector import has_background_process
from celery_proof.proof.judge.continuation import DatedClaim
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.observe.follower import Follower
from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.trials import Trial
from experimento.output.terminal import echo

_DRIFT = 0.25  # share by which the remaining time must differ from the announced one to be announced again
_NOTICEABLE = 15.0  # seconds; a smaller difference is not announced
_FOLLOW_UPS = 0.3  # share of the errors that are retried, and so injected again as permanent ones
_MIN_TIMINGS = 3  # fewer trials say little about the rest: the first crash stops its task before any work
_SLOW_COUNTDOWN = 5.0  # seconds
_STOP = 3.0  # seconds that the processes take to stop, before they are restored


class Timing(NamedTuple):
    """How long a planned trial took, with its repeats, its follow-up, its waits and the request that checks it."""

    point: CrashPoint
    seconds: float


class Forecast:
    """Announces the duration of the crashes, and corrects it when it turns out wrong."""

    def __init__(self, follower: Follower, start_seconds: float, shared: Collection[CrashPoint] = ()) -> None:
        self._shared = shared  # the points that are expected to need no trial of their own
        self._follower = follower
        self._worker_start_seconds = start_seconds
        self._has_background = has_background_process(follower)
        self._timings: list[Timing] = []
        self._made_batch: Trial | None = None  # the latest trial's kind, if all its crashes were made with it
        self._announced_end = 0.0  # on the monotonic clock

    def announce(self, points: Sequence[CrashPoint]) -> None:
        seconds = self._estimate(points)
        echo(describe_plan(points, seconds, self._shared))
        self._announced_end = time.monotonic() + seconds

    def record(self, point: CrashPoint, seconds: float) -> None:
        """Learn from a trial's duration, unless it stands for a whole batch."""
        if point in self._shared:  # its stand-in did harm, so the others will need their own trials too
            self._shared = ()
        self._made_batch = point.trial if point.trial.spec.is_batched else None
        if not self._made_batch:
            self._timings.append(Timing(point, seconds))

    def update(self, remaining: Sequence[CrashPoint]) -> None:
        """Announce the remaining time if it differs noticeably from the last announcement."""
        if not remaining or remaining[0].trial is self._made_batch:
            return
        if len(self._timings) < _MIN_TIMINGS and time.monotonic() < self._announced_end:
            return
        seconds = self._estimate(remaining)
        end = time.monotonic() + seconds
        if abs(end - self._announced_end) > max(_NOTICEABLE, _DRIFT * seconds):
            echo(_("Tiempo restante estimado: {time}.", time=spoken(ceil(seconds))))
            self._announced_end = end

    def _estimate(self, points: Sequence[CrashPoint]) -> float:
        """Add up the trials, the waits that they share, and the restart that restores the application."""
        points = [point for point in points if point not in self._shared]
        start = self._worker_start_seconds
        seconds = estimate_seconds(points, self._timings, self._follower.request_seconds, start)
        shared_waits = len({point.trial for point in points if point.trial.spec.is_batched})
        if self._has_background and any(point.fault for point in points):
            shared_waits += 1
        return seconds + shared_waits * self._follower.system.tables.require.deadline + _STOP + start


def describe_countdowns(seconds_by_task: Mapping[str, float]) -> Iterator[str]:
    """Yield a warning for each countdown that noticeably slows every trial down."""
    for task, seconds in seconds_by_task.items():
        if seconds >= _SLOW_COUNTDOWN:
            yield _(
                "«{task}» tiene un countdown de {time}, y cada caso lo esperará. Acórtelo durante la prueba.",
                task=clean(task, 200),
                time=spoken(round(seconds)),
            )


def warn_of_claim(claim: DatedClaim, points: Sequence[CrashPoint]) -> None:
    """Say how long the proof may have to wait for a claim, and how to avoid that."""
    if fault_count := sum(map(claim.may_be_left_by, points)):
        message = _(
            "Los últimos fallos ({n}) pueden dejar tomada la reserva `{name}` ({where}). Tras cada uno que la deje se "
            "esperará {time}: hasta {total} más de lo estimado. Para evitarlo, libérela en `prepare`.",
            n=count(fault_count),
            name=clean(claim.write.name, 120),
            where=clean(claim.write.effect.own_line or claim.write.effect.where, 200),
            time=spoken(claim.seconds),
            total=spoken(fault_count * claim.seconds),
        )
        echo(message)


def describe_plan(points: Sequence[CrashPoint], seconds: float, shared: Collection[CrashPoint] = ()) -> str:
    """Count the overlaps, errors and crashes. The errors' number is rough, since a retry adds a permanent one."""
    crashes = [point for point in points if point.trial.is_crash]
    duration = spoken(ceil(seconds))
    lines = []
    if overlaps := [point for point in points if point.rival]:
        lines.append(_("Solapes: {n}, en {tasks}.", n=count(len(overlaps)), tasks=_name_tasks(overlaps)))
    if errors := [point for point in points if point.fault]:
        lines.append(
            _("Errores: unos {n}, en los efectos de {tasks}.", n=count(len(errors)), tasks=_name_tasks(errors))
        )
    if not crashes:
        return _("{errors} Duración estimada: {time}.", errors="\n".join(lines), time=duration)
    crash_line = _(
        "Caídas: {n}, en los pasos de {tasks}. Reinicios: {restarts}. Duración estimada: {time}.",
        n=count(len(crashes)),
        tasks=_name_tasks(crashes),
        restarts=count(sum(point.trial.spec.needs_restart for point in crashes if point not in shared)),
        time=duration,
    )
    return "\n".join([*lines, crash_line])


def _name_tasks(points: Sequence[CrashPoint]) -> str:
    return clean(", ".join(dict.fromkeys(point.task for point in points)), 500)


def estimate_seconds(points: Sequence[CrashPoint], timings: Sequence[Timing], request: float, start: float) -> float:
    """Estimate the seconds that some trials take, from the mean of the timed trials that are like each.

    Without any, guess from the seconds that a `request` and a worker's `start` take. Scale that guess by how wrong
    the guesses of the timed trials were, counting those with a restart apart.
    """

    def guess(point: CrashPoint) -> float:
        seconds = request + _sum_cost(point.trial, start)
        if point.step is CrashStep.EFFECT:  # another request checks that the application still works
            seconds += request
        return seconds * (1 + _FOLLOW_UPS) if point.fault else seconds

    def estimate(point: CrashPoint) -> float:
        if measured := [timing.seconds for timing in timings if _classify(timing.point) == _classify(point)]:
            return fmean(measured)
        needs_restart = point.trial.spec.needs_restart
        if peers := [timing for timing in timings if timing.point.trial.spec.needs_restart == needs_restart]:
            return guess(point) * sum(peer.seconds for peer in peers) / sum(guess(peer.point) for peer in peers)
        if needs_restart and timings:  # a slow request does not make the restart itself any slower
            return guess(point) + max(0.0, fmean(timing.seconds - guess(timing.point) for timing in timings))
        return guess(point)

    example_by_class = {_classify(point): point for point in points}
    seconds_by_class = {key: estimate(point) for key, point in example_by_class.items()}
    return sum(seconds_by_class[_classify(point)] for point in points)


def _classify(point: CrashPoint) -> tuple[Trial, bool]:
    return point.trial, point.step is CrashStep.EFFECT


def _sum_cost(trial: Trial, start: float) -> float:
    cost = trial.spec.cost
    base = _sum_cost(Trial(cost.base), start) if cost.base else 0.0
    return base + cost.seconds + cost.worker_starts * start
