"""End a proof with more requests without a fault, the *controls*, if a result rests only on an unusual value.

Two baselines may agree on a random greeting by chance. `compare/variation.py` learns from the controls which values
vary by themselves. They are stored with the baselines, so a replay gives the same verdicts.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import replace

from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import Evidence, Observation
from celery_proof.proof.model.points import Deviation
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.observe.baselines import judge_baseline
from celery_proof.proof.observe.damage import DamagedRequest, find_work_state
from celery_proof.proof.observe.follower import Follower
from celery_proof.proof.observe.probe import Probe
from celery_proof.proof.results import ProofResults
from celery_proof.proof.wording import format_outcome, format_point
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.output.terminal import echo

_MAX_CONTROLS = 24  # enough to see a change in a counter that is divided by twenty
_MAX_SECONDS = 120.0  # slow requests get fewer controls
_MINUTE = 60


def recheck_values(follower: Follower, results: ProofResults) -> None:
    """Send the controls that the trials need, judge those trials again, and print each outcome that changes."""
    if results.usual is None:
        return
    differing = [results.trials[row.point] for row in results.rows if row.effects and row.point in results.trials]
    suspects = select_suspects(differing, results.usual)
    if not suspects:
        return

    echo(_("Enviando más peticiones normales, para ver si un valor también varía sin ningún fallo…"))
    usual = add_controls(results.usual, suspects, lambda: _send_control(follower))
    old_rows = list(results.rows)
    rows = [judge_trial(results.trials[row.point], usual) if row.point in results.trials else row for row in old_rows]
    results.usual = usual
    results.rows[:] = rows
    for trial in suspects:
        follower.damage.revise(trial.sent_at, find_work_state(trial, usual))
    for old, new in zip(old_rows, rows, strict=True):
        if format_outcome(new) != format_outcome(old):
            echo(f"{format_point(new.point)}: {format_outcome(new)}")


def revise_damage(requests: Iterable[DamagedRequest], results: ProofResults) -> tuple[DamagedRequest, ...]:
    """Return the damaged requests, without those whose only fault was a value that the controls show to vary."""
    usual = results.usual
    if usual is None or not usual.controls:
        return tuple(requests)
    trials = {trial.sent_at: trial for trial in results.trials.values()}
    revised = []
    for request in requests:
        trial = trials.get(request.sent_at)
        state = find_work_state(trial, usual) if trial else request.state
        if state:
            revised.append(replace(request, state=state))
    return tuple(revised)


def select_suspects(trials: Iterable[Evidence], usual: UsualRequest) -> list[Evidence]:
    """Return the trials with a difference that may be due only to a value that varies by itself."""
    return [trial for trial in trials if _rests_on_value(trial, usual)]


def add_controls(
    usual: UsualRequest,
    suspects: list[Evidence],
    send_control: Callable[[], Observation | None],
    clock: Callable[[], float] = time.time,
    sleep: Callable[[float], object] = time.sleep,
) -> UsualRequest:
    """Return the request with controls. They end once no suspect is left, at a limit, or when one goes wrong."""
    deadline = clock() + _MAX_SECONDS
    end_times = []
    while len(usual.controls) < _MAX_CONTROLS and clock() < deadline:
        control = send_control()
        if control is None:
            return usual
        end_times.append(clock())
        usual = replace(usual, controls=[*usual.controls, control])
        suspects = select_suspects(suspects, usual)
        if not suspects:
            return usual

    # An unusual value in all the controls is a trial's damage, or the time to the minute. Only a clock moves on.
    has_shifted = any(_is_explained_by(usual.controls[-1], trial, usual) for trial in suspects)
    if not has_shifted:
        return usual
    first_pair_ended_at = max(end_times[:2])
    next_minute = (first_pair_ended_at // _MINUTE + 1) * _MINUTE
    sleep(max(0.0, next_minute - clock()))
    control = send_control()
    return replace(usual, controls=[*usual.controls, control]) if control else usual


def _send_control(follower: Follower) -> Observation | None:
    """Return the effects of one more request without a fault, or None if it went wrong. No row counts it."""

    def send_and_judge(probe: Probe) -> tuple[CrashRow, Probe]:
        probe.send()
        row = judge_baseline(probe, follower.postponed)
        follower.damage.note_uncrashed(probe, row)
        return row, probe

    try:
        row, probe = follower.run_request(send_and_judge)
    except SuiteError:  # a rate limit or a failed `prepare` must not abort a proof whose trials are all made
        return None
    follower.damage.note_uncrashed(probe, row)
    return probe.observe() if row.outcome is CrashOutcome.ONCE else None


def _rests_on_value(trial: Evidence, usual: UsualRequest) -> bool:
    """Return whether a trial has other content, or a line that differs only because of what it wrote.

    Such a line may look repeated, if it stores an unusual value twice. Or it may look missing, if it stores one after
    an error, and is taken for an error handler.
    """
    if trial.observation is None:
        return False
    if any(effect.deviation is Deviation.ALTERED for effect in judge_trial(trial, usual).effects):
        return True
    return _is_explained_by(trial.observation, trial, usual)


def _is_explained_by(request: Observation, trial: Evidence, usual: UsualRequest) -> bool:
    """Return whether a trial would lose a difference if all of a request's unusual values varied by themselves."""
    # So it would seem, had that request come straight after a baseline.
    lenient = replace(usual, controls=[*usual.controls, usual.baselines[0].observation, request])
    return bool(_locate_differences(trial, usual) - _locate_differences(trial, lenient))


def _locate_differences(trial: Evidence, usual: UsualRequest) -> set[tuple[str, str, bool]]:
    """Return the lines of each difference, and whether it is one of content."""
    effects = judge_trial(trial, usual).effects
    return {(effect.where, effect.caller, effect.deviation is Deviation.ALTERED) for effect in effects}
