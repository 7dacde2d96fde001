"""Write what the trials of one finding showed: a paragraph about all its harms, and a bullet for each effect.

`findings_text` puts these between a finding's story and its code. `ranking` defines *finding*, *risk* and *gap*.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.model import ENDED_EARLY, DiagnosisReport
from celery_proof.diagnosis.ranking import RankedFinding
from celery_proof.diagnosis.report.error_text import describe_error_consequences, list_error_lines
from celery_proof.diagnosis.report.risk_text import explain_risk, quote
from celery_proof.proof.judge.order import rank_effects
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import Deviation, EffectDifference, RequestEffect, list_lines
from celery_proof.proof.model.severity import Damage
from celery_proof.proof.wording import describe_difference, describe_effect, describe_expired_key, describe_kept_key
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import format_count, format_fact
from experimento.causes.model import Fact
from experimento.output.document import Text

_MAX_EFFECTS = 6  # that get a line each in a terminal
_CONSEQUENCES = (Diagnosis.STALE_LOCK, Diagnosis.BREAKS_LATER_REQUESTS)  # a story of stuck work also reports these
# These facts say why a task ended.
_ERROR_FACTS = ("row_missing", "rerun_failed", "later_failed", "cured_by_restart", "expired_in_hold")


def explain_finding(finding: RankedFinding, report: DiagnosisReport) -> list[Text]:
    """Return one paragraph on why a finding happens and what it did to the requests; nothing if it would be empty."""
    without_fault = [harm for harm in finding.harms if not harm.trial.is_fault]
    after_crash = [harm for harm in finding.harms if harm.trial.is_crash]
    after_error = [harm for harm in finding.harms if harm.is_error]

    failures = [harm for harm in without_fault if harm.cause is not Diagnosis.ONLY_READS]
    sentences = [_describe_failure_without_fault(harm, report) for harm in failures]
    sentences += _list_evidence(finding, without_fault)
    if risk := finding.main_verdict.risk:
        # A charge that is repeated says more than the trade-off that lets its task run twice.
        do_effects_say_more = risk.is_tradeoff and bool(finding.effects)
        if not do_effects_say_more:
            sentences.append(explain_risk(risk))
    sentences += _describe_consequences(after_crash)
    sentences += describe_error_consequences(after_error)
    has_tried_every_gap = not (report.omitted_trials or report.has_note(*ENDED_EARLY))
    if after_crash and not after_error and has_tried_every_gap:
        sentences += _describe_only_gap(finding)
    sentences += _describe_keys(finding)
    sentences += _list_evidence(finding, after_crash + after_error)
    return [quote(" ".join(dict.fromkeys(sentences)))] if sentences else []


def list_bullets(finding: RankedFinding, *, is_brief: bool = False) -> list[Text]:
    """Return a line for each harmed effect, and then the injected errors. With `is_brief`, lesser effects share one."""
    if is_brief:
        effect_lines = _summarize_effects(finding)
    else:
        effect_lines = [_format_alike(group) for group in _group_alike(finding.effects)]
    return [quote(line) for line in (*effect_lines, *list_error_lines(finding.harms))]


def add_facts_to_story(story: str, finding: RankedFinding, main_harm: Harm) -> str:
    """Return a story that needs no `explain_finding`: after the setting that causes it, and before its evidence."""
    sentences = []
    risk = finding.main_verdict.risk
    if risk and not risk.is_tradeoff:
        sentences.append(explain_risk(risk))
    if main_harm.severity is finding.severity:
        sentences.append(story)
    else:  # only a risk makes the finding high, perhaps through other tasks, so the low harm's story would mislead
        sentences.append(_explain_remaining_risk(finding, main_harm))
    sentences += _describe_affected_lines(finding, main_harm)
    sentences += _describe_keys(finding)
    consequences = [harm for harm in finding.harms if harm.cause in _CONSEQUENCES]
    sentences += _list_evidence(finding, [main_harm, *consequences])
    return " ".join(sentence for sentence in sentences if sentence)


def _explain_remaining_risk(finding: RankedFinding, harm: Harm) -> str:
    """Return "A handler records the death of a pool process, but not that of the whole worker", or "".

    It applies if a handler recorded the harm, and the task is acknowledged early.
    """
    if harm.rating.damage is not Damage.HANDLED:
        return ""
    early_ack_risks = [verdict.risk for verdict in finding.verdicts if verdict.diagnosis is Diagnosis.EARLY_ACK]
    if any(harm.task in risk.tasks for risk in early_ack_risks if risk):
        return _("Un manejador registra la muerte de un proceso del pool, pero no la del trabajador entero.")
    return ""


def _describe_affected_lines(finding: RankedFinding, harm: Harm) -> Iterator[str]:
    """Yield "It affects these lines: tasks.py:9, tasks.py:14" if several send the harm's mail or make its call.

    The story names only one of them, and another may be the one that was just added.
    """
    calls = {(effect.kind, effect.target) for effect in harm.effects if not effect.kind.is_store}
    paths = [list_lines(effect) for effect in finding.effects if (effect.kind, effect.target) in calls]
    task_lines = dict.fromkeys(path[0] for path in paths if path)
    if len(task_lines) > len(calls):
        yield _("Afecta a estas líneas: {lines}.", lines=clean(", ".join(task_lines), 300))


def _describe_failure_without_fault(harm: Harm, report: DiagnosisReport) -> str:
    """Return "Without any crash, of 5 requests: …", for harm that needed no fault.

    A proof without crashes says "Without any injected error". The total is given only if it is over one.
    """
    outcome = format_count(harm.finding)
    total = harm.row.uncrashed_requests if harm.row else 0
    if report.is_errors_only and total > 1:
        return _("Sin provocar ningún error, de {n} peticiones: {outcome}.", n=count(total), outcome=outcome)
    if report.is_errors_only:
        return _("Sin provocar ningún error: {outcome}.", outcome=outcome)
    if total > 1:
        return _("Sin ninguna caída, de {n} peticiones: {outcome}.", n=count(total), outcome=outcome)
    return _("Sin ninguna caída: {outcome}.", outcome=outcome)


def _describe_consequences(harms: Sequence[Harm]) -> Iterator[str]:
    """Yield each consequence with its count, such as "An effect happens twice in 3 crashes".

    A harm without a row comes from a fault under load, and counts requests: "… 4 times under load".
    """
    crashes = defaultdict(set)
    requests_under_load = Counter[str]()
    for harm in harms:
        consequence = _(_choose_consequence(harm))
        if harm.row:
            crashes[consequence].add(harm.trigger)
        else:
            requests_under_load[consequence] += harm.finding.count
    for text, points in crashes.items():
        yield ngettext("{harm} en {n} caída.", "{harm} en {n} caídas.", len(points), harm=text, n=count(len(points)))
    for text, number in requests_under_load.items():
        yield ngettext("{harm} {n} vez bajo carga.", "{harm} {n} veces bajo carga.", number, harm=text, n=count(number))


def _choose_consequence(harm: Harm) -> str:
    """Return what a harm means for the request's customer, as a phrase that is not yet translated."""
    is_only_in_records = harm.row is not None and harm.row.is_only_in_records
    if harm.is_loss and is_only_in_records:  # "Every effect happens, but Celery does not record the task's success"
        return N_("Todos los efectos ocurren, pero Celery no registra el éxito de la tarea")
    is_delayed = harm.kind is HarmKind.DELAYED
    still_lacks_effects = is_delayed and bool(harm.effects)
    if harm.is_loss or still_lacks_effects:
        return N_("La petición queda sin terminar")  # "The request is left unfinished"
    if harm.is_repeat:
        return N_("Un efecto ocurre dos veces")  # "An effect happens twice"
    if is_delayed:
        return N_("La petición termina tarde")  # "The request finishes late"
    return N_("El resultado queda sin decidir")  # "The result is undecided"


def _describe_only_gap(finding: RankedFinding) -> Iterator[str]:
    """Yield "It takes a crash just before: write to orders", if all the crashes behind a repeat came there."""
    gap = next((harm.gap for harm in finding.harms if harm.is_repeat), None)
    if gap and all(harm.gap == gap for harm in finding.harms):
        yield _("Solo ocurre si la caída llega justo antes de: {effect}.", effect=describe_effect(gap.kind, gap.target))


def _describe_keys(finding: RankedFinding) -> Iterator[str]:
    """Yield a sentence for each key in Redis that expired before the second run, or that stayed in its way."""
    rows = [harm.row for harm in finding.harms if harm.row]
    stale_locks = {lock.name for row in rows for lock in row.stale_locks}  # their trouble is that they last too long
    expired_keys = {key.name: key for row in rows for key in row.expired_keys if key.name not in stale_locks}
    kept_keys = {key.name: key for row in rows for key in row.kept_keys}
    for expired_key in expired_keys.values():
        yield f"{describe_expired_key(expired_key)}."
    for kept_key in kept_keys.values():
        yield f"{describe_kept_key(kept_key)}."
    if lock := finding.lock:  # "The key of `…` stays set, tasks.py:9."
        yield _("Queda puesta la clave de `{target}`, {lines}.", target=lock.target, lines=format_lines(lock))


def _list_evidence(finding: RankedFinding, harms: Sequence[Harm]) -> list[str]:
    """Return a sentence for the first fact of each kind in these harms, unless the finding says it elsewhere."""
    sentence_by_code: dict[str, str] = {}
    for harm in harms:
        for fact in harm.finding.evidence:
            if _needs_sentence(fact, harm, finding):
                sentence_by_code.setdefault(fact.code, format_fact(fact))
    return [sentence for sentence in sentence_by_code.values() if sentence]


def _needs_sentence(fact: Fact, harm: Harm, finding: RankedFinding) -> bool:
    """Return whether a fact of a harm's evidence adds something to the rest of its finding."""
    if fact.code in _ERROR_FACTS:
        return True
    if finding.main_verdict.risk:  # the sentence about the setting explains the harm
        return False
    # The bullets name each injected error, and each effect that the harm lists.
    if fact.code.startswith("effect_"):
        return not harm.effects
    return fact.code != "error_injected"


def _summarize_effects(finding: RankedFinding) -> list[str]:
    """Return a line for each of the costliest effects, in their own order, and one line "also: …" for the rest."""
    effects = finding.effects
    direct_effects = [effect for effect in effects if not _is_only_a_consequence(effect, finding.harms)]
    groups = _group_alike(direct_effects or effects)
    costliest_groups = sorted(groups, key=lambda group: rank_effects(group, finding.rating))[:_MAX_EFFECTS]
    lines = [_format_alike(group) for group in groups if group in costliest_groups]

    listed_effects = {effect for group in costliest_groups for effect in group}
    other_names = [describe_effect(effect.kind, effect.target) for effect in effects if effect not in listed_effects]
    if other_names:
        lines.append(_("también: {effects}", effects="; ".join(dict.fromkeys(other_names))))
    return lines


def _is_only_a_consequence(effect: EffectDifference, harms: Sequence[Harm]) -> bool:
    """Return whether an effect is missing only in trials in which its task was never published.

    `charge` dies before it publishes `ship`. The mail that `ship` would send is then only a consequence.
    """
    if effect.deviation is not Deviation.MISSING:
        return False
    for harm in harms:
        unpublished = {other.target for other in harm.effects if other.kind is EffectKind.PUBLISH and not other.count}
        if effect in harm.effects and effect.task not in unpublished:
            return False
    return True


def _group_alike(effects: Sequence[EffectDifference]) -> list[list[EffectDifference]]:
    """Return the effects in groups. Those of one group have the same task, and differ only in their source lines."""
    groups = defaultdict(list)
    for effect in effects:
        groups[effect.task, _describe_with_columns(effect)].append(effect)
    return list(groups.values())


def _format_alike(effects: Sequence[EffectDifference]) -> str:
    """Return one line for a group of effects, such as "missing write to jobs, tasks.py:9 → jobs.py:51, 73, 95"."""
    first_effect = effects[0]
    description = _describe_with_columns(first_effect)
    paths = [list_lines(effect) for effect in effects]
    are_all_known = all(paths)
    do_paths_differ = any(path != paths[0] for path in paths)
    if are_all_known and do_paths_differ:
        return f"{description}, {_merge_paths(paths)}"
    return f"{description}, {format_lines(first_effect)}"


def _merge_paths(paths: Sequence[list[str]]) -> str:
    """Return the callers that all paths share, and then the lines where they part: "tasks.py:9 → jobs.py:51, 73"."""
    callers_of_each = [callers for *callers, _call in paths]
    shared_callers = []
    for line in paths[0]:
        if not all(line in callers for callers in callers_of_each):
            break
        shared_callers.append(line)

    parting_lines = dict.fromkeys(path[len(shared_callers)] for path in paths)
    numbers_by_file = defaultdict(list)
    for line in parting_lines:
        file, _colon, number = line.rpartition(":")
        numbers_by_file[file].append(number)
    branches = "; ".join(f"{file}:{', '.join(numbers)}" for file, numbers in numbers_by_file.items())
    return " → ".join([*shared_callers, branches])


def _describe_with_columns(difference: EffectDifference) -> str:
    """Return how an effect differed, with the columns that changed in brackets if they say more than its target."""
    text = describe_difference(difference)
    if difference.changed not in ((), (difference.target,)):
        text += f" ({clean(', '.join(difference.changed), 300)})"
    return text


def format_lines(effect: EffectDifference | RequestEffect) -> str:
    """Return an effect's source lines, such as "tasks.py:9 → mail.py:51", or its task's name if they are unknown."""
    return clean(" → ".join(list_lines(effect)) or effect.task, 300)
