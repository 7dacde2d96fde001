"""Word what limits a comparison: alarms above its figures, warnings on its verdicts, and notes on what it shows."""

from collections.abc import Callable, Iterator, Sequence

from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import N_, _
from experimento.comparison.conclusion import label_figure
from experimento.comparison.gains import Gain, Obstacle, has_better_verdict, list_gains
from experimento.comparison.judged import JudgedRun, JudgedSides
from experimento.comparison.opening import list_usual_answers, quote
from experimento.comparison.statements import count_requests, format_share
from experimento.comparison.two_runs import Change, Figure
from experimento.exits import Exit
from experimento.judgement import wording
from experimento.judgement.detection import explain_early_end
from experimento.judgement.explanation import explain_added_answers, explain_possible_rise
from experimento.judgement.fault_signs import explain_unseen
from experimento.judgement.interventions import explain_replaced_receptors
from experimento.judgement.unmeasured import get_measured_count
from experimento.output.document import Text
from experimento.reports.provenance import list_code_warnings
from experimento.runs.edits import warn_of_edits_during_load
from experimento.stats.metrics import Metric
from experimento.stats.verdict import Verdict

SIDE_TITLES = (N_("Antes"), N_("Después"))
_FAULT_CONDITIONS = {  # what fails a fault although no requirement names it
    "recovery": N_("tarda demasiado en recuperarse"),
    "steady": N_("al final no está como antes"),
    "held": N_("quedan peticiones sin respuesta"),
}
_NARROW_MISS = N_("no es concluyente, porque un requisito falla por tan poco que puede ser azar")
_UNSEEN_RECOVERY = N_("no es concluyente, porque la carga terminó antes de que se viera la recuperación")


def describe_test_changes(test: JudgedSides) -> list[str]:
    """Return a sentence for each change of the test itself, such as a lighter load."""
    sentence = N_("La prueba no fue la misma. {name} era «{before}», y ahora es «{after}».")
    return [
        _(sentence, name=wording.capitalise_first(change.name), before=change.before, after=change.after)
        for change in test.differences.of_test
    ]


def iter_alarms(test: JudgedSides) -> Iterator[str]:
    """Yield what a reader must know before believing the figures."""
    yield from label_notes(test, _list_problems)
    if has_better_verdict(test) and not any(map(_may_explain_verdict, list_gains(test))):
        yield _("El veredicto mejora, pero nada muestra que sea por un cambio del sistema.")
    if test.has_other_requirements:
        yield _("No se exigió lo mismo a todas las ejecuciones: compare cada requisito, y no los veredictos.")
    if test.has_other_recovery_limits:
        yield _("No se dio el mismo plazo de recuperación (--recovers) a todas las ejecuciones.")
    if test.has_fewer_good_requests:
        yield _("Tras el cambio terminan bien menos peticiones, diga lo que diga el veredicto.")
    if test.has_dropped_answers:
        before, after = (format_share(sum(run.unanswered for run in side), count_requests(side)) for side in test.sides)
        yield _(
            "El porcentaje de «Disponible» sube, pero solo cuenta las respuestas que llegaron. Las peticiones sin "
            "respuesta pasan de {before} a {after}.",
            before=before,
            after=after,
        )


def _may_explain_verdict(gain: Gain) -> bool:
    """A changed test has its own warning, which the author can declare."""
    return gain.change is Change.BETTER and set(gain.obstacles) <= {Obstacle.OTHER_TEST}


def _list_problems(judged: JudgedRun) -> list[str]:
    problems = [*judged.summary["gaps"], *list_code_warnings(judged.run.plan.get("made_with", {}))]
    problems += warn_of_edits_during_load(judged.run.plan.get("system_files"))
    problems += explain_replaced_receptors(judged.run.plan.get("replaced_receptors", ()))
    if judged.exit is Exit.BROKEN:
        names = ("lost", "duplicated", "altered", "unexpected")
        counts = {name: count(get_measured_count(judged.summary["accounting"], name)) for name in names}
        sentence = N_(
            "la contabilidad no cuadra (perdidas {lost}, duplicadas {duplicated}, alteradas {altered}, "
            "inesperadas {unexpected})"
        )
        problems.append(_(sentence, **counts))
    if judged.is_cut_short:
        problems.append(_("la prueba se interrumpió"))
    if judged.is_unconfirmed:
        problems.append(explain_unseen())
    return list(dict.fromkeys(problems))


def list_warnings(test: JudgedSides) -> list[str]:
    """Return what explains a verdict beyond its requirements, such as a slow recovery or a narrow miss."""
    return [*label_notes(test, _list_failed_conditions), *label_notes(test, _list_doubts)]


def _list_failed_conditions(judged: JudgedRun) -> list[str]:
    shortfalls = judged.fault.get("shortfalls", []) if judged.fault else []
    return [_(text) for name, text in _FAULT_CONDITIONS.items() if name in shortfalls]


def _list_doubts(judged: JudgedRun) -> list[str]:
    """Return why a run is inconclusive, and its other doubts that are no alarm."""
    summary = judged.summary
    undecided = [item for item in summary["requirements"] if item["verdict"] == Verdict.INCONCLUSIVE]
    doubts = [_("{name} no es concluyente: {reason}", name=item["text"], reason=item["reason"]) for item in undecided]
    if judged.exit is Exit.INCONCLUSIVE and not (undecided or summary["gaps"]):
        is_narrow_miss = any(item["verdict"] == Verdict.NOT_MET for item in summary["requirements"])
        doubts.append(_(_NARROW_MISS if is_narrow_miss else _UNSEEN_RECOVERY))
    if shares := summary.get("masked", {}).get("unavailable"):  # its bound on a rise is for the run's own report
        in_full = explain_possible_rise(shares)
        doubts = [doubt.replace(in_full, explain_added_answers(shares)) for doubt in doubts]
    doubts += [explain_early_end(judged.run.detection) if judged.run.detection else "", *summary.get("problems", ())]
    return [*doubts, *(warning for warning in summary["run"]["warnings"] if warning not in _list_problems(judged))]


def iter_limits(test: JudgedSides) -> Iterator[Text]:
    """Yield what the difference in availability does and does not show."""
    yield from map(quote, label_notes(test, list_usual_answers))
    yield from map(quote, label_notes(test, _list_possible_rises))
    for figure in test.figures if test.has_comparable_wholes else ():
        if figure.rank is None and figure.change is not Change.UNKNOWN:
            yield [label_figure((figure.subject, None)), ": ", _describe_chance(figure), "."]
    if test.has_load and test.has_other_holds:
        yield _("El fallo no se mantuvo el mismo tiempo, así que los porcentajes de toda la carga no se comparan.")
    elif test.has_load and not test.has_comparable_wholes:
        yield _("Las cargas no duraron lo mismo, y un mismo corte pesa menos en la más larga.")
    if len(test.before) == 1:
        yield _("Hay una sola ejecución por lado. Para saber si el resultado se repite, compare tres o más por lado.")
    if any(judged.run.windows for judged in test.runs):
        yield _("Las cifras no cuentan las ventanas de mantenimiento; los gráficos sí las muestran.")


def _list_possible_rises(judged: JudgedRun) -> list[str]:
    """Return what a pass of `masked` leaves open."""
    shares = judged.summary.get("masked", {}).get("unavailable")
    verdicts = [result["verdict"] for result in judged.summary["requirements"] if result["subject"] == Metric.MASKED]
    if not (shares and Verdict.MET in verdicts):
        return []
    observed = explain_added_answers(shares)
    if not shares["most_added"]:
        return [observed]
    highest = percent(min(1.0, shares["usual"] + shares["most_added"]), 0)
    return [
        _(
            "{observed}; la muestra es pequeña, y la cifra real podría llegar al {highest}",
            observed=observed,
            highest=highest,
        )
    ]


def _describe_chance(figure: Figure) -> str:
    low, high = (("+" if bound > 0 else "") + decimal(100 * bound, 2) for bound in figure.difference)
    if figure.change.is_real:
        return _("la diferencia está entre {low} y {high} puntos", low=low, high=high)
    return _("sin cambio claro; podría estar entre {low} y {high} puntos", low=low, high=high)


def label_notes(test: JudgedSides, list_notes: Callable[[JudgedRun], Sequence[str]]) -> Iterator[str]:
    """Yield each run's notes after the name of its side, and its own name if the side has several runs.

    A note that every run has comes once.
    """
    notes_by_run = [[note.removesuffix(".") for note in list_notes(judged) if note] for judged in test.runs]
    shared = [note for note in notes_by_run[0] if all(note in notes for notes in notes_by_run)]
    yield from (f"{_('Antes y después')}: {note}." for note in shared)
    sides = [(title, side, judged) for title, side in zip(SIDE_TITLES, test.sides, strict=True) for judged in side]
    for (title, side, judged), notes in zip(sides, notes_by_run, strict=True):
        label = _(title) if len(side) == 1 else f"{_(title)} ({judged.summary['name']})"
        yield from (f"{label}: {note}." for note in notes if note not in shared)
