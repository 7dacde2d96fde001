"""Decide whether anything showed that a user's `inject` broke a component. Times are microseconds.

A command that breaks nothing looks like a perfectly masked fault, and like one that the monitor missed. So without a
confirmation key, each injection needs a *sign*: an alarm, a `[[process]]` that went, more failed or hanging requests
than usual, or a change in who answers. Any other port that closed only gives advice.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import exp

import numpy as np

from comun.i18n.language import N_, _, ngettext
from comun.stats.intervals import ALPHA
from comun.text import clean
from experimento.judgement.detection import HOUR, bound_false_alarm_rate
from experimento.judgement.masking import INSTANT, InjectionTimes, flag_during_faults, list_active_faults
from experimento.judgement.measures import Measures, count_unknown_outcomes, flag_unjudged
from experimento.judgement.time_without_service import SLOW_FACTOR, STALL, Confidence, measure_outages
from experimento.judgement.value_counts import MOST_LISTED
from experimento.judgement.witness_times import assume_earliest_ends
from experimento.runs.detection import Repetition, SignCode
from experimento.runs.fault_record import FaultRecord
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags, ShareSample, binomial_p_value, rise_p_value
from experimento.stats.verdict import estimate_rate

UNSEEN = N_("nada mostró que «inject» rompiera algo")
HOW_TO_CONFIRM = N_(
    'añada al [[fault]] confirm_url = "http://HOST:PUERTO/ruta", con la dirección del propio componente, o '
    'confirm_command = "ORDEN", que solo salga con 0 mientras este funcione'
)
_SIGNS: Mapping[SignCode, str] = {
    "ended": N_("terminó el proceso {detail}"),
    "stopped": N_("se detuvo el proceso {detail}"),
    "port": N_("el puerto {detail} se quedó sin su proceso"),
    "alarm": N_("el monitor avisó"),
}
_OF_PROCESS: Sequence[SignCode] = ("ended", "stopped", "port")
_MOST_PORTS = 3  # that the advice names
_SIGN_ALPHA = 0.005  # the chance that the requests seem to show an injection that broke nothing


def needs_signs(run: Run) -> bool:
    """Return whether the run's fault is a user's command without a confirmation key."""
    if run.detection:
        return run.detection.is_unchecked
    if run.signs is not None:
        return True
    fault = run.plan.get("fault")
    if fault is None or fault["action"] != "command":
        return False
    entries = run.plan.get("experiment_file", ())
    return not any(entry["key"].startswith("fault.confirm_") for entry in entries if entry.get("item") == fault["name"])


def list_signs(run: Run, measures: Measures) -> list[str]:
    """Return what showed each injection, or "" if nothing did. The list is empty if the fault needs no signs."""
    if not needs_signs(run):
        return []
    faults = list_active_faults(run)
    signs = {
        sign["injection"]: _(_SIGNS[sign["code"]], detail=clean(sign["detail"]))
        for sign in run.signs or ()
        if sign["code"] in _SIGNS
    }
    if run.detection:
        signs = dict.fromkeys(_list_alarmed(run.detection), _(_SIGNS["alarm"])) | signs
        starts = run.detection.failures.members  # what came after the monitor's time shows no fault within it
        signs = {
            number: sign for number, sign in signs.items() if number >= len(starts) or not starts[number].is_outlived
        }
    if len(signs) < len(faults) and run.records:
        signs = dict(_iter_request_signs(run, measures, faults)) | signs
    return [signs.get(number, "") for number in range(len(faults))]


def is_shown_by_requests(run: Run, measures: Measures) -> bool:
    """Return whether the requests show the latest injection."""
    faults = list_active_faults(run)
    return bool(run.records) and len(faults) - 1 in dict(_iter_request_signs(run, measures, faults))


def flag_timed(run: Run) -> list[bool]:
    """Return whether the beginning of each injection's fault is known, from a key, a process or the suite itself."""
    is_known = not needs_signs(run) and bool(run.detection or run.injections)
    timed = _find_signs(run, *_OF_PROCESS)
    return [is_known or number in timed for number in range(len(list_active_faults(run)))]


def has_vague_beginning(run: Run) -> bool:
    """Return whether the file could time a fault better: its `inject` was slow, or a port closed late."""
    is_slow = any(fault.injected - fault.earliest > INSTANT for fault in list_active_faults(run))
    is_command = needs_signs(run) or ("fault" in run.plan and run.plan["fault"]["action"] == "command")
    return is_command and bool(is_slow or _find_maybe_late(run))


def was_held_longer(run: Run) -> bool:
    """Return whether a vain wait for a `[[process]]` kept a fault beyond its `lasts`."""
    return bool(_find_signs(run, "held_longer"))


def is_unseen(signs: Sequence[str]) -> bool:
    """Return whether a fault was injected, and nothing ever showed it."""
    return bool(signs) and not any(signs)


def advise_confirmation(run: Run | None = None) -> str:
    """Return the line of the experiment file that would show a fault and its beginning."""
    if run and not needs_signs(run):
        return _("use un «inject» que rompa el componente al instante, como «docker compose kill»")
    ports = Counter(sign["detail"] for sign in (run and run.signs) or () if sign["code"] in ("closed", "closed_late"))
    if not ports:
        return _(HOW_TO_CONFIRM)
    likeliest = [clean(port) for port, times in ports.most_common(_MOST_PORTS) if times == max(ports.values())]
    lines = " / ".join(f'confirm_url = "tcp://127.0.0.1:{port}"' for port in likeliest)
    return ngettext(
        "se cerró un puerto; si es el del componente, añada al [[fault]] {lines}",
        "se cerraron varios puertos; añada al [[fault]] el del componente: {lines}",
        len(likeliest),
        lines=lines,
    )


def explain_unseen(run: Run | None = None) -> str:
    """Say that nothing showed the fault, and which line of the experiment file would."""
    return f"{_(UNSEEN)}: {advise_confirmation(run)}"


def excuse_doubtful_misses(run: Run, signs: Sequence[str]) -> Run:
    """Return the run without the misses, and the late alarms, of faults that may not have begun by then.

    An injection that nothing showed may have broken nothing. If a port closed after it, it may have taken effect late.
    """
    maybe_late = _find_maybe_late(run)
    if run.observations is None or not signs or (all(signs) and not maybe_late):
        return run
    repetitions: list[Repetition] = []
    for number, (repetition, sign) in enumerate(zip(run.observations["repetitions"], signs, strict=True)):
        failure = repetition["failure"].copy()
        is_unshown = not sign and ("late" not in failure or "outlived" in failure)
        if failure["outcome"] == "missed" and (is_unshown or number in maybe_late):
            failure.pop("late", None)
            failure |= {"outcome": "unobserved", "obstacle": {"code": "late_start" if sign else "unseen", "detail": ""}}
        failure["may_be_later"] = number in maybe_late or (failure["outcome"] == "unobserved" and not sign)
        repetitions.append({**repetition, "failure": failure})
    return replace(run, observations={**run.observations, "repetitions": repetitions})


def _find_maybe_late(run: Run) -> set[int]:
    return _find_signs(run, "closed_late") - _find_signs(run, *_OF_PROCESS)


def _find_signs(run: Run, *codes: SignCode) -> set[int]:
    """Return the injections that have a stored sign with one of these codes."""
    return {sign["injection"] for sign in run.signs or () if sign["code"] in codes}


def _list_alarmed(record: FaultRecord) -> list[int]:
    """Return the injections that got an alarm, however late; none if the monitor's false alarms explain as many."""
    waits = {
        number: alarm - start.earliest
        for number, start in enumerate(record.failures.members)
        if (alarm := start.reported_at or start.late_at)
    }
    hourly_rate = bound_false_alarm_rate(record)
    if waits and hourly_rate and hourly_rate.low:
        stray_chance = 1 - exp(-hourly_rate.low * max(waits.values()) / HOUR)
        silent = len(record.faults) - len(waits)
        if binomial_p_value(silent, len(record.faults), 1 - stray_chance) > ALPHA:
            return []
    return list(waits)


def _iter_request_signs(run: Run, measures: Measures, faults: Sequence[InjectionTimes]) -> Iterator[tuple[int, str]]:
    """Yield the number of each injection that the requests show, and how.

    An `undo` that restarts a server breaks requests by itself, so only what went wrong before it counts.
    """
    outages = measure_outages(run, measures, count_unknown_outcomes(run, measures), assume_earliest=True)
    is_judged = ~flag_unjudged(run, measures)
    is_usual = is_judged & ~flag_during_faults(run, measures)
    is_bad, slow_limit = _flag_failed_or_slow(run, assume_earliest_ends(run, measures), is_usual)
    values = np.array([record.value for record in run.counted], object)
    has_value = np.array([value is not None for value in values], bool)
    healthy_since = 0
    for number, fault in enumerate(faults):
        is_decided = np.fmin(measures.done, measures.intended + slow_limit) < fault.undoing
        is_during = is_judged & (measures.intended >= fault.injected) & is_decided
        is_just_before = (measures.intended >= healthy_since) & (measures.done < fault.started)
        healthy_since = fault.undone
        has_outage = bool(outages) and outages[number].is_noticed_before(fault.undoing, Confidence.CERTAIN)
        if has_outage or _compute_rise_chance(is_bad[is_usual], is_bad[is_during]) <= _SIGN_ALPHA:
            yield number, _("hubo más peticiones sin servir, o lentas, que sin el fallo")
        elif _have_values_changed(values[is_just_before & has_value].tolist(), values[is_during & has_value].tolist()):
            yield number, _("cambió el valor de count_by")


def _flag_failed_or_slow(run: Run, measures: Measures, is_usual: Flags) -> tuple[Flags, float]:
    """Return the flags, and the limit of a slow request. The generator's own delay does not count.

    With a usual p90 of 0.2 s, a request is slow from 0.6 s.
    """
    lag = np.array([record.lag or 0 for record in run.counted], float)
    latencies = np.fmax(measures.stages[GET], measures.stages[END_TO_END]) - lag
    usual = latencies[is_usual & np.isfinite(latencies)]
    limit = max(STALL, SLOW_FACTOR * float(np.quantile(usual, 0.9))) if len(usual) else np.inf
    return np.asarray(~measures.served | (latencies > limit)), limit


def _have_values_changed(before: Sequence[str], during: Sequence[str]) -> bool:
    """Return whether a spare took over, or a value's share changed beyond chance, as when a replica goes."""
    if not (before and during):
        return False
    ((main_value, times),) = Counter(during).most_common(1)
    if main_value not in before and times > max(1, len(during) / 2):
        return True
    common = [value for value, _times in Counter([*before, *during]).most_common(MOST_LISTED)]
    for value in common:
        old, new = (np.array(side) == value for side in (before, during))
        if min(_compute_rise_chance(old, new), _compute_rise_chance(new, old)) <= _SIGN_ALPHA / (2 * len(common)):
            return True
    return False


def _compute_rise_chance(usual: Flags, other: Flags) -> float:
    """Return the chance of so many flags in `other` at their usual rate. Flags that come in streaks count as fewer."""
    if not (len(usual) and other.any()):
        return 1.0
    effect = max(estimate_rate(flags if flags.mean() > 0.5 else ~flags).effect for flags in (usual, other))
    return rise_p_value(*(ShareSample(int(flags.sum()) / effect, len(flags) / effect) for flags in (usual, other)))
