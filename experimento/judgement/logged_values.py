"""Judge the values that a system records itself. A percentile is judged as a latency's is: as a share within a limit.

The figures count the values that are certain. "Met" must also hold if each doubt turns out badly, and "not met" if each
turns out well.
"""

from collections.abc import Iterator
from math import ceil

import numpy as np

from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.judgement.detection import describe_obstacle
from experimento.judgement.detection_verdicts import estimate_watch_seconds
from experimento.judgement.explanation import OutageAssumption, explain_plain_failure, explain_wide_miss
from experimento.judgement.measures import flag_certain_values
from experimento.judgement.models import LoggedFigures, Summary
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.readings import ADVICE_ON_LINES, judge_both
from experimento.judgement.requirements import COMPLIES, drop_figures, make_result
from experimento.judgement.wording import describe_interval
from experimento.runs.latency import PERCENTILES
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.logged_values import THOUSAND, EntryDoubt, LoggedMeasure
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.intervals import Flags, Floats
from experimento.stats.metrics import MetricKind
from experimento.stats.outage import count_affected_requests, read_declared_outage
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Judgement, Verdict, count_requests_needed, count_spent_budgets, judge_rate

_MOST_POINTS = 450  # of a chart of times
_MOST_GROUPS = 60  # of a chart of shares
_MARGIN = 1.2  # of the requests that would decide, since the next run's values will differ
_ADVICE_ON_ENTRIES: dict[EntryDoubt, str] = {
    "history": ADVICE_ON_LINES["history"],
    "returned": ADVICE_ON_LINES["returned"],
    "buffered": N_(
        "«{source}» llega en bloques: su búfer pudo guardar valores anteriores ({n}) y retener los últimos. Haga que "
        "escriba cada línea al momento (PYTHONUNBUFFERED=1)"
    ),
    "unfinished": N_("la última línea de «{source}» no termina, y su valor puede estar cortado"),
}


def judge_logged_values(run: Run, requirement: Requirement, assumption: OutageAssumption) -> Item:
    measure = run.logged.get(requirement.subject)
    if measure is None:
        why = _("la ejecución no guardó los valores de «{name}»", name=requirement.subject)
        return make_result(requirement, Verdict.INCONCLUSIVE, why)
    doubts = "; ".join(iter_doubts(measure))
    certain = flag_certain_values(measure)
    if not certain.any():
        return make_result(requirement, Verdict.INCONCLUSIVE, doubts)

    values = np.array(measure["values"], float)
    outage = count_affected_requests(read_declared_outage(run.plan), 1_000 * np.sort(measure["at"]))
    # A run without requests has no plan to measure its progress by.
    progress = 0.0 if run.plan.get("no_load") and run.plan.get("interrupted") else assumption.progress

    def judge(good: Flags) -> Item:
        is_strict = requirement.operator == ">"
        judgement = judge_rate(good, requirement.share, strict=is_strict, outage=outage, progress=progress)
        return _explain_judgement(run, measure, requirement, judgement)

    item = judge(flag_good_values(requirement, values[certain]))
    if requirement.kind is MetricKind.TIME:
        item["observed"] = float(np.quantile(values[certain], requirement.share, method="inverted_cdf"))
    if measure["gaps"]:  # any number of values may be missing
        return {**drop_figures(item), "verdict": Verdict.INCONCLUSIVE.value, "reason": f"{item['counts']}; {doubts}"}
    if not doubts:
        return item
    is_refuted = item["verdict"] == Verdict.NOT_MET
    return judge_both(item, judge(_assume_doubts(measure, requirement, values, are_good=is_refuted)), doubts)


def is_logged_result(item: Item, summary: Summary) -> bool:
    """Return whether a result is about a `[[measure]]`."""
    return any(figures["name"] == item["subject"] for figures in summary.get("measures", ()))


def flag_good_values(requirement: Requirement, values: Floats) -> Flags:
    """Flag the times within a requirement's limit, or each yes. An unreadable value is neither."""
    if requirement.kind is MetricKind.TIME:
        return np.asarray(COMPLIES[requirement.operator](values, requirement.value))  # type: ignore[arg-type]
    return np.asarray(values == 1)


def _assume_doubts(measure: LoggedMeasure, requirement: Requirement, values: Floats, *, are_good: bool) -> Flags:
    """Flag the good values if every doubt turns out well, or badly. A doubtful entry counts only if it does."""
    values = values.copy()
    if not are_good:
        values[measure["ambiguous"]] *= THOUSAND
    good = np.where(np.isnan(values), are_good, flag_good_values(requirement, values))
    counted = flag_certain_values(measure) | (good == are_good)
    return np.append(good[counted], np.full(measure["held_back"], are_good))


def _explain_judgement(run: Run, measure: LoggedMeasure, requirement: Requirement, judgement: Judgement) -> Item:
    estimate = judgement.estimate
    sentence = N_("{good} de {total} valores son «sí», según el propio sistema")
    if requirement.kind is MetricKind.TIME:
        sentence = N_("{good} de {total} valores dentro de {time}, según el propio sistema")
    counts = _(
        sentence, good=count(estimate.good), total=count(estimate.total), time=format_duration(requirement.value)
    )
    item = make_result(
        requirement,
        judgement.verdict,
        "; ".join([counts, *_iter_grounds(judgement, requirement.share)]),
        observed=estimate.ratio,
        low=estimate.interval.low if estimate.bounded else None,
        high=estimate.interval.high if estimate.bounded else None,
        effect=estimate.effect,
        chance=judgement.chance,
        spent=count_spent_budgets(estimate.failed, requirement.share),
        plain=judgement.is_plain,
        wide=judgement.is_wide,
    )
    item["counts"] = counts
    if judgement.verdict is Verdict.INCONCLUSIVE:
        _add_advice(item, run, measure, _count_deciding_values(judgement, requirement.share), estimate.total)
    return item


def _iter_grounds(judgement: Judgement, target: float) -> Iterator[str]:
    """Yield what a verdict rests on, besides its counts."""
    estimate = judgement.estimate
    is_refuted_by_interval = estimate.interval.high < target
    if judgement.is_plain and not is_refuted_by_interval:
        yield explain_plain_failure(count_spent_budgets(estimate.failed, target))
    elif judgement.is_wide and not is_refuted_by_interval:
        yield explain_wide_miss(target)
    elif estimate.bounded:
        yield describe_interval(*estimate.interval)
    if estimate.effect > 1 and judgement.verdict is Verdict.INCONCLUSIVE:
        yield _("los que incumplen llegan en grupos: la muestra equivale a unos {n} sueltos", n=count(estimate.worth))
    if judgement.groups:
        yield _("supone que los valores seguidos que incumplen nunca pasan de {n}", n=count(judgement.groups))


def _count_deciding_values(judgement: Judgement, target: float) -> int:
    """Return the size of a sample that would decide; 0 if none would."""
    estimate = judgement.estimate
    failures = estimate.total - estimate.good
    if judgement.needed:
        return judgement.needed
    if judgement.lone_outage or not failures:
        return count_requests_needed(failures, target, judgement.lone_outage or judgement.outage)
    return estimate.total + judgement.more if judgement.more else 0


def _add_advice(item: Item, run: Run, measure: LoggedMeasure, needed: int, total: int) -> None:
    if needed <= total:
        item["advice"] = _("está tan cerca del límite que más valores no lo decidirían")
        return
    item["advice"] = _("para decidirlo hacen falta unos {n} valores", n=count(needed))
    if "fault" in run.plan and not run.has_own_faults:  # its values may come only during the fault
        return
    if run.plan.get("no_load"):
        seconds = estimate_watch_seconds(needed, total, measure["end"] - measure["start"])
        advice = N_("{advice}, que a este ritmo piden {time}: use --duration {value}s")
        item["advice"] = _(advice, advice=item["advice"], time=spoken(seconds), value=str(seconds))
    else:
        item["more"] = ceil(len(run.records) * (_MARGIN * needed / total - 1))


def has_doubtful_values(run: Run) -> bool:
    """Return whether a run may lack values, or may have misread some. `compare` is then inconclusive."""
    measures = run.logged.values()
    return any(
        measure["gaps"] or measure["ambiguous"] or measure["held_back"] or None in measure["values"]
        for measure in measures
    )


def iter_doubts(measure: LoggedMeasure) -> Iterator[str]:
    """Yield what is unknown about a measure's values, each with what would remove the doubt."""
    source = clean(measure["source_name"])
    if not (measure["values"] or measure["gaps"]):
        yield _explain_lack_of_values(measure)
    for detail in dict.fromkeys(gap["detail"] for gap in measure["gaps"]):
        yield f"«{source}»: {describe_obstacle({'code': 'gap', 'detail': detail})}"
    if unreadable := measure["values"].count(None):
        sentence = N_('hay valores que no son ni «sí» ni «no» ({n}), como «{quote}»: si son tiempos, añada unit = "ms"')
        if measure["unit"]:
            sentence = N_("hay valores que no son un tiempo ({n}), como «{quote}»: exclúyalos en «line» o en «sql»")
        yield _(sentence, n=count(unreadable), quote=clean(measure["unreadable_text"]))
    if ambiguous := len(measure["ambiguous"]):
        yield _(
            "hay valores que pueden llevar decimales o millares ({n}), como «{quote}»: añada a [[measure]] "
            'decimal = "," o decimal = "."',
            n=count(ambiguous),
            quote=clean(measure["ambiguous_text"]),
        )
    for doubt, positions in measure["doubtful"].items():
        yield _(_ADVICE_ON_ENTRIES[doubt], source=source, n=count(len(positions)))


def _explain_lack_of_values(measure: LoggedMeasure) -> str:
    what = _("«{source}» no dio ningún valor nuevo", source=clean(measure["source_name"]))
    if measure["problem"]:
        return f"{what}: {clean(measure['problem'], MAX_MESSAGE_LENGTH)}"
    if measure["source"] == "sql":
        return what
    if measure["last_line"]:
        what += "; " + _("su última línea: {line}", line=clean(measure["last_line"], MAX_MESSAGE_LENGTH))
    return f"{what}; " + _("revise la expresión regular, y que ningún búfer retenga las líneas (PYTHONUNBUFFERED=1)")


def summarize_logged_values(measure: LoggedMeasure) -> LoggedFigures:
    """Return the figures of a measure's certain values, and the points of its chart."""
    certain = flag_certain_values(measure)
    values = np.array(measure["values"], float)[certain]
    seconds = np.array(measure["at"], float)[certain] / 1_000
    figures: LoggedFigures = {
        "name": clean(measure["name"]),
        "is_time": bool(measure["unit"]),
        "source": clean(measure["source"]),
        "source_name": clean(measure["source_name"]),
        "watched": measure["end"] - measure["start"],
        "count": len(values),
        "unknown": len(certain) - len(values),
        "doubts": list(iter_doubts(measure)),
        "points": [],
    }
    if not len(values):
        return figures
    if measure["unit"]:
        percentiles = np.quantile(values, np.array(list(PERCENTILES.values())) / 1_000, method="inverted_cdf")
        figures["percentiles"] = dict(zip(PERCENTILES, percentiles.tolist(), strict=True))
        shown = _pick_shown_values(values)
        figures["points"] = np.column_stack((seconds[shown], values[shown])).tolist()
    else:
        figures["yes"] = int(values.sum())
        groups = np.array_split(np.arange(len(values)), min(len(values), _MOST_GROUPS))
        figures["points"] = [[float(seconds[group[-1]]), float(values[group].mean())] for group in groups]
    return figures


def _pick_shown_values(values: Floats) -> list[int]:
    """Return every position or, if there are too many, those of the least, median and greatest of each stretch."""
    if len(values) <= _MOST_POINTS:
        return list(range(len(values)))
    shown = []
    for group in np.array_split(np.arange(len(values)), _MOST_POINTS // 3):
        ordered = group[np.argsort(values[group])]
        shown += sorted(ordered[[0, len(ordered) // 2, -1]].tolist())
    return shown
