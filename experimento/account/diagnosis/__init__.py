"""Explain the requests of an account that did not simply finish: cause, evidence, remedy and price."""

from collections import defaultdict
from collections.abc import Sequence

from experimento.account.diagnosis import chords, failures, losses, repeats, waits
from experimento.account.diagnosis.context import Case, Context
from experimento.account.endings import Account, Ending, Fate
from experimento.findings.finding import OUTCOMES, Fact, Finding
from experimento.findings.similar import pattern

__all__ = ["diagnose"]

# The first rule that applies decides. A loop comes first: at a snapshot its task may look queued, held or lost.
_RULES = (repeats.explain_loop, repeats.explain_repeat, chords.explain, failures.explain, waits.explain, losses.explain)


def diagnose(account: Account) -> list[Finding]:
    """Return the findings of an account, the worst outcome first and then the largest.

    A request that is making progress has none, nor has one that ran again after a kill and had a single effect. One
    whose outcome is unknown has none unless the evidence suggests a cause; the account's notes say what is missing.
    """
    endings = account.of(*map(Fate, OUTCOMES))
    context = Context(account, endings)
    groups: dict[tuple[object, ...], dict[str, Case]] = defaultdict(dict)
    for request, ending in endings.items():
        if case := _explain(context, ending):
            task = account.tasks.get(ending.task)
            place = (task.name, task.queue) if task else ("", "")
            cause = (case.diagnosis, case.remedy, case.candidates, pattern(case.error))
            groups[ending.fate, *place, *cause][request] = case
    findings = [_finding(account, cases) for cases in groups.values()]
    return sorted(findings, key=lambda finding: (OUTCOMES.index(finding.outcome), -finding.count, finding.task))


def _explain(context: Context, ending: Ending) -> Case | None:
    task = context.account.tasks.get(ending.task)
    if task is None:
        return waits.explain_unrecorded(context, ending) or losses.explain_unrecorded(context, ending)
    return next(filter(None, (rule(context, ending, task) for rule in _RULES)), None)


def _finding(account: Account, cases: dict[str, Case]) -> Finding:
    request, case = max(cases.items(), key=lambda item: item[1].weight)
    ending = account.endings[request]
    task = account.tasks.get(ending.task)
    errors = len({other.error for other in cases.values()})
    similar: Sequence[Fact] = [Fact("similar_errors", {"n": errors})] if errors > 1 else []
    return Finding(
        case.diagnosis,
        ending.fate.value,
        len(cases),
        case.remedy,
        task.name if task else "",
        task.queue if task else "",
        (*case.evidence, *similar),
        case.candidates,
        tuple(cases),
    )
