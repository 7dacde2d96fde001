"""Judge `masked` for a system's own faults: the share served, among the requests whose id met at least one fault.

A request may have met a fault that the log does not show. "Met" must also hold if such requests count when they
failed, and "not met" if they count when they were served.
"""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from comun.config.durations import spoken
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.judgement.detection import describe_obstacle
from experimento.judgement.detection_verdicts import estimate_watch_seconds
from experimento.judgement.explanation import OutageAssumption, explain_judgement
from experimento.judgement.measures import Measures, flag_unjudged
from experimento.judgement.models import OwnFaultCounts
from experimento.judgement.models import RequirementResult as Item
from experimento.judgement.readings import judge_both
from experimento.judgement.requirements import make_result
from experimento.runs.request_faults import RequestFaults
from experimento.runs.run_folder import Run
from experimento.stats.intervals import Flags
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import Verdict, judge_rate

NEEDS_ID_GROUP = N_("escriba en su «line» un grupo con el id de la petición, como line = 'error (?P<id>\\S+)'")
NEEDS_SENT_ID = N_('envíe en [put] un id que el sistema anote, como en url = "…?rid={mark}"')


class _Doubt(NamedTuple):
    """Requests that may have met a fault, although none is known."""

    requests: Flags
    advice: str
    most: int | None = None  # of them can have met one


def flag_met_requests(run: Run, faults: RequestFaults) -> Flags:
    """Flag the requests that certainly met a fault."""
    return _flag_ids(run, faults["by_request"].keys() - _find_shared_ids(run))


def _flag_ids(run: Run, ids: set[str]) -> Flags:
    return np.array([record.id in ids for record in run.counted], bool)


def _find_shared_ids(run: Run) -> set[str]:
    """Return the ids that several responses have, as after a restart."""
    uses = Counter(record.id for record in run.records if record.id)
    return {name for name, number in uses.items() if number > 1}


def judge_own_masking(run: Run, measures: Measures, requirement: Requirement, assumption: OutageAssumption) -> Item:
    faults = run.request_faults
    assert faults is not None  # noqa: S101 narrows the type
    met = flag_met_requests(run, faults)
    if not met.any():
        return make_result(requirement, Verdict.INCONCLUSIVE, _explain_lack_of_requests(faults))
    item = _judge_requests(measures, met, requirement, assumption)

    # Only the outcome that works against the verdict can change it.
    adverse = ~met & (measures.served if item["verdict"] == Verdict.NOT_MET else ~measures.served)
    added = np.zeros_like(met)
    advice = []
    for doubt in _iter_doubts(run, measures, faults, met):
        if (doubt.requests & adverse).any():
            added[np.flatnonzero(doubt.requests & adverse & ~added)[: doubt.most]] = True
            advice.append(doubt.advice)
    if not advice:
        return item
    other = _judge_requests(measures, met | added, requirement, assumption)
    what = _("otras peticiones pudieron sufrir un fallo ({n})", n=count(int(added.sum())))
    return judge_both(item, other, f"{what}: {'; '.join(dict.fromkeys(advice))}")


def _judge_requests(measures: Measures, met: Flags, requirement: Requirement, assumption: OutageAssumption) -> Item:
    served = measures.served[met]
    judgement = judge_rate(
        served, requirement.value, strict=requirement.strict, outage=assumption.outage, progress=assumption.progress
    )
    item = explain_judgement(requirement, judgement, describe_met_counts(int(served.sum()), len(served)), assumption)
    if item["verdict"] == Verdict.INCONCLUSIVE and (needed := count_deciding_requests(item, len(served))):
        seconds = estimate_watch_seconds(needed, len(served), _measure_length(measures))
        advice = N_(
            "para decidirlo hacen falta unas {n} peticiones con fallo, que a este ritmo piden {time}: use --duration "
            "{value}s"
        )
        item["advice"] = _(advice, n=count(needed), time=spoken(seconds), value=str(seconds))
    return item


def count_deciding_requests(item: Item, met: int) -> int:
    """Return how many requests with a fault would decide a result that has `met` of them; 0 if none would."""
    return item.get("needed") or (met + item["more"] if item["more"] else 0)


def _measure_length(measures: Measures) -> int:
    return int(measures.done.max() - measures.intended[0]) if len(measures.done) else 0


def _iter_doubts(run: Run, measures: Measures, faults: RequestFaults, met: Flags) -> Iterator[_Doubt]:
    use_own_ids = _("{advice}, y quite «id» de [request]", advice=_(NEEDS_SENT_ID, mark="{id}"))
    lacks_id = np.array([not record.id for record in run.counted], bool)
    yield _Doubt(lacks_id, _("no se conoce su id; {advice}", advice=use_own_ids))

    ambiguous_ids = {*faults["maybe_old"], *(_find_shared_ids(run) & faults["by_request"].keys())}
    yield _Doubt(_flag_ids(run, ambiguous_ids), _("su id se repite; {advice}", advice=use_own_ids))

    # A buffer keeps the last lines, and a rotation may hide them. By chance, the last pause is seldom the longest.
    positions = np.flatnonzero(met)
    if len(met) - positions[-1] > np.diff(positions, prepend=-1).max():
        advice = N_(
            "«{name}» calló antes del final; revise que no se rote, y que ningún búfer retenga las líneas "
            "(PYTHONUNBUFFERED=1)"
        )
        yield _Doubt(np.arange(len(met)) > positions[-1], _(advice, name=clean(faults["name"])))

    for gap in faults["gaps"]:
        is_in_gap = (measures.done >= gap["start"]) & (measures.intended <= gap["end"])
        yield _Doubt(is_in_gap, describe_obstacle({"code": "gap", "detail": gap["detail"]}))

    advice = N_(
        "hay fallos cuyo id no es de ninguna petición ({n}), como «{id}»; revise el grupo «id» de «line», y que nadie "
        "más use el sistema"
    )
    if foreign := faults["foreign"]:  # last, so that its limit is spent on requests that no other doubt covers
        yield _Doubt(np.ones_like(met), _(advice, n=count(foreign), id=clean(faults["foreign_id"])), most=foreign)


def _explain_lack_of_requests(faults: RequestFaults) -> str:
    if faults["obstacle"]:
        return describe_obstacle(faults["obstacle"])
    if not faults["has_ids"]:
        return _("los fallos no se pueden atribuir a peticiones: {advice}", advice=_(NEEDS_ID_GROUP))
    if faults["by_request"] or faults["maybe_old"]:
        return _("los id de las peticiones se repiten: {advice}", advice=_(NEEDS_SENT_ID, mark="{id}"))
    return _(
        "ningún fallo lleva el id de una petición; el del último es «{id}». Haga que el sistema anote el {mark} de "
        "[put], y que el grupo «id» de «line» lo tome entero",
        id=clean(faults["foreign_id"]),
        mark="{id}",
    )


def count_own_faults(run: Run, measures: Measures, faults: RequestFaults) -> OwnFaultCounts:
    """Count the faults, the requests that met them, and those that were not served."""
    met = flag_met_requests(run, faults)
    failed = ~measures.served & ~flag_unjudged(run, measures)
    met_ids = [record.id or "" for record, has_met in zip(run.counted, met, strict=True) if has_met]
    counts: OwnFaultCounts = {
        "fault": clean(faults["fault"]),
        "source": clean(faults["source"]),
        "name": clean(faults["name"]),
        "watched": _measure_length(measures),
        "faults": faults["faults"],
        "requests": len(met),
        "unserved": int(failed.sum()),
    }
    if met.any():
        counts["attributed"] = sum(faults["by_request"][name] for name in met_ids)
        counts["met"] = len(met_ids)
        counts["reached"] = int((met & failed).sum())
    return counts


def describe_own_faults(counts: OwnFaultCounts) -> str:
    """Return a text such as "412 faults in 380 requests; 3 reached a client"."""
    if "met" not in counts:
        return _(
            "{faults}; peticiones sin servir: {n} de {total}",
            faults=ngettext("{n} fallo", "{n} fallos", counts["faults"], n=count(counts["faults"])),
            n=count(counts["unserved"]),
            total=count(counts["requests"]),
        )
    faults = ngettext("{n} fallo", "{n} fallos", counts["attributed"], n=count(counts["attributed"]))
    met, reached = counts["met"], counts["reached"]
    parts = [
        ngettext("{faults} en {n} petición", "{faults} en {n} peticiones", met, faults=faults, n=count(met)),
        ngettext("{n} llegó a un cliente", "{n} llegaron a un cliente", reached, n=count(reached)),
    ]
    if other_faults := counts["faults"] - counts["attributed"]:
        parts.append(_("otros fallos, sin petición conocida: {n}", n=count(other_faults)))
    if other_failures := counts["unserved"] - reached:
        parts.append(_("otras peticiones sin servir, sin fallo conocido: {n}", n=count(other_failures)))
    return "; ".join(parts)


def describe_met_counts(good: int | None, total: int) -> str:
    """Return a text such as "served 377 of the 380 requests that met a fault"."""
    return _("servidas {good} de las {total} peticiones con fallo", good=count(good), total=count(total))
