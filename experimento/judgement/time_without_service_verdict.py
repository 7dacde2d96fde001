"""Judge a requirement such as `time_without_service<2s`, which limits the longest outage under a fault.

A pass needs evidence that the system itself was back in time. An outage that the experiment's undo ended shows none.
"""

from collections.abc import Sequence
from math import ceil, inf

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import _
from comun.messages import Role
from experimento.judgement.added_answers import explain_unknown_answers
from experimento.judgement.masking import BEYOND_LIMIT, DEFAULT_HOLD, INSTANT, InjectionTimes
from experimento.judgement.measures import Measures, count_unknown_outcomes
from experimento.judgement.models import RequirementResult
from experimento.judgement.requirements import COMPLIES, make_result
from experimento.judgement.time_without_service import Confidence, Outage, measure_outages
from experimento.judgement.witness_times import describe_resolution, explain_coarse_times, is_work_untimed
from experimento.judgement.wording import UNTIMED_WORK, WORK_DONE_AFTER_LOAD
from experimento.runs.events import EventKind
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict

_ENDING_FAULTS = ("-kill", "-restart")  # as in `platform-kill`
_FAULTS_WITHOUT_UNDO = (*_ENDING_FAULTS, "broker-drop")  # of another system; an event says if the undo starts a process


def judge_time_without_service(requirement: Requirement, run: Run, measures: Measures) -> RequirementResult:
    """Return "not met" if service was certainly away beyond the limit, and "met" if nothing leaves that in doubt."""
    outages = measure_outages(run, measures)
    if not outages:
        return make_result(requirement, Verdict.INCONCLUSIVE, _("ninguna petición coincidió con un fallo inyectado"))

    unknown = count_unknown_outcomes(run, measures)
    best_case = measure_outages(run, measures, unknown, assume_earliest=True) if unknown or run.ends else outages
    without_overtaken = measure_outages(run, measures, unknown, assume_earliest=True, count_overtaken=False)
    is_refuted = not all(_is_within(requirement, outage.shortest) for outage in without_overtaken)
    if is_refuted:
        doubt = _explain_held_process(run)
    elif is_work_untimed(run, measures):
        return make_result(requirement, Verdict.INCONCLUSIVE, _(UNTIMED_WORK))
    elif _is_too_coarse(requirement, run, measures, outages, best_case):
        reason = f"{explain_coarse_times(run)}; {describe_resolution(measures)}"
        return make_result(requirement, Verdict.INCONCLUSIVE, reason)
    else:
        doubt = (
            _explain_missing_evidence(run, outages, unknown)
            or _explain_overtaken(requirement, run, best_case, without_overtaken)
            or _explain_weak_evidence(requirement, run, outages)
        )
    decided = Verdict.NOT_MET if is_refuted else Verdict.MET

    longest = max(outage.seen_duration for outage in outages)
    description = _describe_longest(longest, outages)
    if not longest and "experiment" in run.plan:
        description += "; " + _("una caché o un reintento más largos que el fallo lo ocultarían: véase «lasts»")
    if is_refuted and longest == inf and run.ends and (least := max(best.duration for best in best_case)) < inf:
        longest = least  # service was back, but the witnesses show only how soon it can have been
        description = _("el servicio tardó al menos {time} en volver", time=format_duration(least))
    reason = "; ".join(filter(None, (description, doubt, describe_resolution(measures))))
    result = make_result(requirement, Verdict.INCONCLUSIVE if doubt else decided, reason)
    if longest == inf:
        result["unbounded"] = True
    else:
        result["observed"] = round(longest)
    return result


def _is_within(requirement: Requirement, time: float) -> bool:
    return COMPLIES[requirement.operator](time, requirement.value)


def _is_too_coarse(
    requirement: Requirement, run: Run, measures: Measures, outages: Sequence[Outage], best_case: Sequence[Outage]
) -> bool:
    """Return whether the witnesses' readings keep an outage from being seen, or from being proven short enough."""
    if measures.end_margin is None:
        return False
    # Coarse readings also raise the usual latency, and a hang is told from that.
    if not _is_within(requirement, float(np.median(measures.end_margin))):
        return True
    if run.plan.get("buffered_witnesses") and not all(_is_within(requirement, outage.silence) for outage in outages):
        return True
    return any(
        worst.duration > best.duration and not _is_within(requirement, worst.duration)
        for worst, best in zip(outages, best_case, strict=False)
    )


def _describe_longest(longest: float, outages: Sequence[Outage]) -> str:
    if not longest:
        return _("ningún cliente se quedó sin servicio")
    if longest == inf:
        return _("no se vio volver el servicio")
    time = format_duration(longest)
    if any(outage.duration == inf for outage in outages):
        return _(WORK_DONE_AFTER_LOAD, time=time)
    if (parts := sum(outage.parts for outage in outages)) > 1:
        return _("hubo {n} cortes, y el más largo duró {time}", n=count(parts), time=time)
    if any(outage.is_noticed_before(outage.fault.undoing, Confidence.LIKELY) for outage in outages):
        return _("los clientes estuvieron {time} sin servicio", time=time)
    return _("el único corte llegó después de deshacer el fallo, y duró {time}", time=time)


def _explain_held_process(run: Run) -> str:
    """Return a doubt if the experiment kept the suite's supervisor from ending the outage; otherwise ""."""
    if run.detection is None or "experiment" in run.plan:
        return ""
    fault = run.detection.name
    if not fault.endswith(_ENDING_FAULTS) or fault.rpartition("-")[0] == Role.API.id:
        return ""
    return _("al repetir el fallo, el experimento impide que el supervisor reinicie el proceso; inyéctelo una sola vez")


def _explain_missing_evidence(run: Run, outages: Sequence[Outage], unknown: int) -> str:
    """Return why the run did not see all of its faults; "" if it did."""
    last_fault = outages[-1].fault
    if max(record.done or record.intended for record in run.records) < last_fault.undoing:
        return _("la carga terminó antes que el fallo")
    first_injection = outages[0].fault.started
    unknown += sum(
        record.client_limit and (record.done or record.intended) >= first_injection for record in run.records
    )
    if unknown:
        return _("peticiones cuyo resultado no se conoce: {n}", n=count(unknown))
    return explain_unknown_answers(run)


def _explain_overtaken(
    requirement: Requirement, run: Run, outages: Sequence[Outage], without_overtaken: Sequence[Outage]
) -> str:
    """Return a doubt if only the wait of requests that later ones overtook exceeds the limit; otherwise "".

    A killed worker's check is sent again after 3 s, while every later one is served at once.
    """
    if not any(
        _is_within(requirement, shorter.duration) and not _is_within(requirement, outage.duration)
        for outage, shorter in zip(outages, without_overtaken, strict=True)
    ):
        return ""
    metric = "end_to_end_p99" if run.reconciled else "p99"
    example = f"{metric}<{requirement.value / 1e6:g}s"
    return _(
        "solo algunas peticiones esperaron tanto, mientras otras posteriores se servían. Para juzgar esas esperas, "
        "exija en su lugar una latencia, como {example}",
        example=example,
    )


def _explain_weak_evidence(requirement: Requirement, run: Run, outages: Sequence[Outage]) -> str:
    """Return why outages that may be within the limit do not prove it; "" if they do."""
    for outage in outages:
        began = outage.fault.injected
        undo_time = _find_undo_time(run, outage.fault)
        cut = [stretch for stretch in outage.stretches if stretch.noticed < undo_time < stretch.first_seen_up]
        # A cache may hide a brief fault altogether, so one that nobody noticed must have lasted too.
        hold = undo_time - began
        is_brief = _is_within(requirement, hold) and hold < DEFAULT_HOLD
        if cut or (is_brief and not outage.is_noticed_before(undo_time, Confidence.LIKELY)):
            start = max([began, *(stretch.first_seen_down for stretch in cut)])
            return _(
                "el experimento deshizo el fallo a los {time}, así que no se probó que el sistema vuelva por sí solo; "
                'el fallo debe durar más: lasts = "{seconds}s"',
                time=format_duration(undo_time - began),
                seconds=ceil((start - began + requirement.value) / 1e6 + BEYOND_LIMIT),
            )
    if any(outage.duration == inf for outage in outages):
        return _("la carga terminó demasiado pronto; aumente --duration")
    if not all(_is_within(requirement, max(outage.duration, outage.silence)) for outage in outages):
        return _(
            "hubo hasta {time} entre dos respuestas, demasiado para juzgar ese límite; aumente --rate",
            time=format_duration(max(max(outage.silence, outage.resolution) for outage in outages)),
        )
    if not all(_is_within(requirement, outage.longest) for outage in outages):
        return _("después fallaron peticiones, y no se sabe si fue por el fallo; aumente --rate")
    return ""


def _find_undo_time(run: Run, fault: InjectionTimes) -> float:
    """Return when the experiment began to repair a fault; infinity if it had nothing to repair, as after a kill."""
    if run.detection or fault.real_undo - fault.injected >= INSTANT:
        return fault.real_undo
    events = [event for event in run.events if event.at >= fault.started]
    name = next(event.name for event in events if event.kind is EventKind.INJECTED)
    was_started_by_undo = any((event.kind, event.detail) == (EventKind.STARTED, name) for event in events)
    may_lack_undo = "experiment" not in run.plan or name.endswith(_FAULTS_WITHOUT_UNDO)
    return inf if may_lack_undo and not was_started_by_undo else fault.real_undo
