"""Say in plain words what an experiment did and what it showed, for a reader who does not know the suite."""

from collections.abc import Callable, Sequence
from math import inf
from statistics import fmean

from comun.i18n.figures import count, percent, round_share
from comun.i18n.language import N_, _, ngettext
from experimento.comparison.gains import (
    Gain,
    Obstacle,
    flag_compared,
    list_detections,
    list_outage_times,
    select_exposed,
)
from experimento.comparison.judged import JudgedRun, JudgedSides, Side
from experimento.comparison.two_runs import Change
from experimento.judgement import wording
from experimento.judgement.detection import read_detection
from experimento.judgement.own_masking import describe_own_faults
from experimento.judgement.wording import capitalise_first
from experimento.reports.detection import (
    describe_detections,
    describe_logged_fault,
    describe_source,
    format_of_total,
    list_slow_reports,
)
from experimento.runs.file_entries import read_entries
from experimento.runs.models import RunPlan
from experimento.stats.formatting import format_duration, format_roughly
from experimento.stats.metrics import Benefit, MetricKind
from experimento.stats.requirements import Requirement

_OBSTACLES = {
    Obstacle.OTHER_TEST: N_("también cambió la prueba"),
    Obstacle.NO_CHANGE: N_("no consta ningún cambio en el sistema"),
    Obstacle.UNCONFIRMED_FAULT: N_("nada confirma que el fallo se produjera"),
    Obstacle.OTHER_HOLD: N_("el fallo no se mantuvo el mismo tiempo"),
    Obstacle.DOUBTFUL_RUN: N_("alguna ejecución deja dudas"),
}
_UNPROVED = {
    Change.BETTER: N_("La cifra mejora, pero eso no está demostrado: puede ser azar."),
    Change.WORSE: N_("La cifra empeora, pero eso no está demostrado: puede ser azar."),
    Change.NONE: N_("Esa cifra no muestra ningún cambio, lo que no descarta que lo haya."),
}


def describe_procedure(sides: Sequence[Side], fault_name: str, fault_title: str) -> list[tuple[str, str]]:
    """Return a label and a text each for the load, the fault and the monitor: of one side, or before and after."""
    runs = [judged for side in sides for judged in side]
    rows = [(_("Carga"), _describe_sides(sides, _describe_load))]
    if all(judged.run.plan.get("timed_by_witness") for judged in runs):
        rows.append((_("Petición servida"), _describe_sides(sides, _describe_deadline)))
    if all(judged.holds for judged in runs):
        name = _("«{name}»", name=fault_name) + (f" ({fault_title})" if fault_title else "")
        injections = _describe_sides(sides, _describe_injections)
        rows.append((_("Fallo"), f"{name}; {injections}" if fault_name else injections))
    elif all(judged.run.has_own_faults for judged in runs):
        rows.append((_("Fallo"), _describe_sides(sides, lambda side: describe_logged_fault(side[-1].summary))))
    if all(map(list_detections, sides)):
        rows.append((_("Monitor"), _describe_sides(sides, name_monitor)))
    return rows


def describe_injection(plan: RunPlan, fault_name: str) -> str:
    """Return a fault's `inject`, masked, with its `component` if it has one; "" if the file has no such command."""
    entries = (entry for entry in read_entries(plan) if entry.get("item") == fault_name)
    entry_by_key = {entry["key"]: entry for entry in entries}
    if "fault.inject" not in entry_by_key:
        return ""
    command = entry_by_key["fault.inject"]["value"]
    component = entry_by_key.get("fault.component")
    if name := component and component.get("used", component["value"]):
        return f"{_('componente: {name}', name=name)}; {command}"
    return command


def _describe_sides(sides: Sequence[Side], describe: Callable[[Side], str]) -> str:
    before, after = describe(sides[0]), describe(sides[-1])
    return before if before == after else _("antes, {before}; después, {after}", before=before, after=after)


def _describe_deadline(side: Side) -> str:
    return _("aquella cuyo trabajo termina en menos de {time}", time=format_duration(side[-1].run.deadline * 1e6))


def _describe_load(side: Side) -> str:
    plan = side[-1].run.plan
    if plan.get("no_load"):
        return _("ninguna")
    if plan.get("model") == "closed" and (users := plan.get("threads")):
        pace = ngettext("{n} usuario", "{n} usuarios a la vez", users, n=count(users))
    else:
        rate = plan.get("rate") or side[-1].summary["run"]["rate"] or 0
        pace = _("{n} peticiones por segundo", n=wording.format_setting(float(f"{rate:.3g}")))
    seconds = plan.get("duration") or fmean(judged.summary["run"]["seconds"] for judged in side)
    text = _("{pace} durante {time}", pace=pace, time=format_roughly(seconds * 1e6))
    return text if len(side) == 1 else _("{n} ejecuciones de {load}", n=count(len(side)), load=text)


def _describe_injections(side: Side) -> str:
    holds = [hold for judged in side for hold in judged.holds]
    times = len(side[-1].holds)
    injections = ngettext("se provocó una vez", "se provocó {n} veces", times, n=count(times))
    if not any(holds):  # as a kill, which has no duration of its own
        return injections
    shortest, longest = map(format_roughly, (min(holds), max(holds)))
    if shortest == longest:
        return _("{injections} y se mantuvo {time}", injections=injections, time=longest)
    sentence = N_("{injections} y se mantuvo entre {shortest} y {longest}")
    return _(sentence, injections=injections, shortest=shortest, longest=longest)


def name_monitor(side: Side) -> str:
    """A summary names a command by its program alone, and two monitors may both be `python`."""
    names: list[str] = []
    for judged in side:
        entries = read_entries(judged.run.plan)
        commands = [entry.get("used", entry["value"]) for entry in entries if entry["key"] == "monitor.command"]
        names += commands or [
            describe_source(detection.source, detection.monitor) for detection in list_detections([judged])
        ]
    return " | ".join(dict.fromkeys(names))


def state_figure(test: JudgedSides, gain: Gain) -> str:
    """Return the sentence with a figure before and after."""
    if gain.benefit is Benefit.SHARE:
        return state_whole_share(test)
    if gain.benefit is Benefit.DETECTION:
        before, after = (describe_detections(list_detections(side)) for side in test.sides)
        return _("Antes, el monitor {before}. Después, {after}.", before=before, after=after)
    if gain.benefit is Benefit.RECOVERY:
        before, after = map(_describe_outages, test.sides)
        return _("Tiempo sin servicio para los clientes: {before} antes y {after} después.", before=before, after=after)
    if gain.requirement and gain.benefit is Benefit.COUNT:
        text = gain.requirement.text
        before, after = ("; ".join(wording.format_observed(run.results[text]) for run in side) for side in test.sides)
        counted = _(gain.requirement.metric.spec.sentence)
        return _("{counted}: {before} antes y {after} después.", counted=counted, before=before, after=after)
    return _state_share(test, gain)


def _state_share(test: JudgedSides, gain: Gain) -> str:
    requirement = gain.requirement
    samples = ([flag_compared(test, judged, gain.benefit, requirement) for judged in side] for side in test.sides)
    before, after = (format_share(sum(int(good.sum()) for good in side), sum(map(len, side))) for side in samples)
    if requirement and gain.benefit is Benefit.LOGGED:
        sentence = N_("Según el propio sistema, los valores «sí» de «{name}» fueron {before} antes y {after} después.")
        if requirement.kind is MetricKind.TIME:
            sentence = N_(
                "Según el propio sistema, los valores de «{name}» dentro de {time} fueron {before} antes y {after} "
                "después."
            )
        limit = format_duration(requirement.value)
        return _(sentence, name=requirement.subject, time=limit, before=before, after=after)
    if requirement and gain.benefit is Benefit.LATENCY:
        sentence = N_("Las peticiones que tardaron menos de {time} fueron {before} antes y {after} después.")
        if test.has_faults:
            sentence = N_(
                "Durante el fallo, las peticiones que tardaron menos de {time} fueron {before} antes y {after} después."
            )
        return _(sentence, time=format_duration(requirement.value), before=before, after=after)
    if not test.has_faults:  # the system made them itself
        sentence = N_("De las peticiones con fallo, las servidas fueron {before} antes y {after} después.")
    elif test.has_answers:
        sentence = N_(
            "Durante el fallo, las peticiones con «Disponible» a tiempo fueron {before} antes y {after} después."
        )
    else:
        sentence = N_("Durante el fallo, las peticiones servidas fueron {before} antes y {after} después.")
    return _(sentence, before=before, after=after)


def state_results(judged: JudgedRun, required: Sequence[Requirement]) -> list[str]:
    """Return a sentence for each main figure of one run: what its monitor detected, and what its clients got."""
    sentences = []
    if detection := read_detection(judged.summary):
        sentences.append(_("El monitor {what}.", what=describe_detections([detection])))
        sentences += list_slow_reports(detection, required)
    if own_faults := judged.summary.get("own_faults"):
        sentences.append(f"{capitalise_first(describe_own_faults(own_faults))}.")
    if not judged.is_measured:
        return sentences
    has_answers = bool(judged.summary["reported"])
    good = judged.measures.served & judged.measures.available if has_answers else judged.measures.served
    sample = good[select_exposed(judged)] if judged.holds else good
    share = format_share(int(sample.sum()), len(sample), is_served=not has_answers)
    what = _("las peticiones con «Disponible» a tiempo") if has_answers else _("las peticiones servidas")
    sentence = (
        N_("Durante el fallo, {what} fueron {share}.") if judged.holds else N_("En total, {what} fueron {share}.")
    )
    sentences.append(_(sentence, what=what, share=share))
    outage = judged.summary.get("time_without_service")
    if outage and not outage.get("unmeasured"):
        sentences.append(_("Tiempo sin servicio para los clientes: {time}.", time=_describe_outages([judged])))
    return sentences


def state_whole_share(test: JudgedSides) -> str:
    """Say how many of all requests ended well. Unlike `reported`, this share cannot rise by dropping answers."""
    if test.has_answers:
        sentence = N_(
            "En estas ejecuciones, las peticiones que recibieron «Disponible» a tiempo fueron "
            "{before} antes y {after} después."
        )
    else:
        sentence = N_("En estas ejecuciones, las peticiones servidas fueron {before} antes y {after} después.")
    before, after = (
        format_share(sum(map(test.count_good, side)), count_requests(side), is_served=not test.has_answers)
        for side in test.sides
    )
    return _(sentence, before=before, after=after)


def state_credit(gain: Gain) -> str:
    """Say whether the change caused a figure's difference."""
    if gain.is_credited:
        return _(
            "La prueba fue la misma y el azar no explica la mejora, así que se atribuye al cambio. "
            "Lo que se arranque o se configure a mano no queda registrado."
        )
    if gain.change is Change.BETTER:
        reasons = "; ".join(_(_OBSTACLES[obstacle]) for obstacle in gain.obstacles)
        return _("La mejora no puede atribuirse a una táctica: {reasons}.", reasons=reasons)
    if gain.change is Change.WORSE:
        return _("La cifra empeora más de lo que explica el azar del muestreo.")
    return _(_UNPROVED[gain.observed])


def _describe_outages(side: Side) -> str:
    if any("unmeasured" in judged.summary["time_without_service"] for judged in side):
        return _("sin medir")
    times: Sequence[float] = list_outage_times(side)
    seen_times = [judged.summary["time_without_service"]["longest"] for judged in side]
    if max(times) == inf and None not in seen_times:  # the load ended before its late work was done
        return _("al menos {time}", time=format_duration(max(filter(None, seen_times))))
    if max(times) == inf:
        return _("sin límite (no se vio volver el servicio)")
    if not max(times):
        return _("ninguno")
    longest = format_duration(max(times))
    return longest if len(times) == 1 else _("hasta {time}", time=longest)


def count_requests(side: Side) -> int:
    return sum(judged.requests for judged in side)


def format_share(part: int, total: int, *, is_served: bool = False) -> str:
    """Format a share with its counts. That of the served requests is rounded as in a report."""
    if not total:
        return "—"
    return f"{percent(round_share(part, total) if is_served else part / total)} ({format_of_total(part, total)})"
