"""Write the lines "Fixed: …" and "New: …", which compare a proof's findings with those of an earlier diagnosis.

`render` puts them above the findings. A finding is fixed if today's report *rules it out*, and new if the earlier one
does. To rule a harm out, a report must have tried its fault and not found it. So what either diagnosis did not try,
did not decide, accepted or ignored is neither fixed nor new.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import compress

from celery_proof.diagnosis.harms import list_accepted_harms, list_harms
from celery_proof.diagnosis.model import NO_WEB_ERRORS, UNCRASHED, DiagnosisReport, Risk
from celery_proof.diagnosis.ranking import RankedFinding, rank_findings
from celery_proof.diagnosis.report.findings_text import name_finding, summarize_finding
from celery_proof.diagnosis.report.risk_text import label_texts, quote
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import CrashPoint, EffectDifference, RequestEffect, name_effect
from celery_proof.proof.model.row import CrashRow, ErrorOutcome
from celery_proof.proof.model.severity import Occasion, Severity
from comun.i18n.language import _
from experimento.causes.model import Fact
from experimento.output.document import Marked, Text, Tone

_OMISSIONS = (*NO_WEB_ERRORS, "no_web", "silent_web", "no_effects", "ignored_tasks")  # codes of "Not examined"
_COMPARABLE_NOTES = (*UNCRASHED, "restart_differs")  # a report with any other note rules nothing out
_ALWAYS_TRIED = (Occasion.OUTSIDE_CALL, Occasion.TIME_LIMIT)  # the faults that `--severity high` never leaves out


def list_news(before: DiagnosisReport, report: DiagnosisReport, findings: Sequence[RankedFinding]) -> list[Text]:
    """Return a line for each change since `before`. `findings` are those of `report`, in their order."""
    has_other_request = report.has_other_request(before)
    present = _Search(report, before, needs_task=True)
    past = _Search(before, report, needs_task=has_other_request)  # if a request gains a task, its findings are new
    gone_effects = _name_effects(before.request_effects) - _name_effects(report.request_effects)
    has_recorded_same_request = bool(report.request_effects) and not has_other_request
    are_effects_comparable = has_recorded_same_request and not present.may_ignore_more

    lines: list[Text] = []
    if gone_effects and are_effects_comparable:  # "No longer happens in any request: mail"
        lines.append(_make_line(Tone.UNSURE, _("Ya no ocurre en ninguna petición"), ", ".join(sorted(gone_effects))))
    lines += _list_fixed(rank_findings(before), present, gone_effects)
    lines += _list_new(findings, past, report)
    if lines and before.suite_version != report.suite_version:
        lines.append(_warn_of_other_version(before, report))
    return lines


def _list_fixed(old_findings: Sequence[RankedFinding], present: _Search, gone_effects: set[str]) -> Iterator[Text]:
    """Yield a line such as "Fixed: early acknowledgement · store.charge" for each earlier finding that improved."""
    for finding in old_findings:
        label = _name_progress(finding, present)
        if not label:
            continue
        has_changed_setting = any(not risk.diagnosis.cause.is_observed for risk in finding.risks)
        if gone_effects & _name_effects(finding.effects) and not has_changed_setting:
            remaining = replace(finding, harms=[harm for harm in finding.harms if _can_recur(harm, gone_effects)])
            if not (remaining.harms and _name_progress(remaining, present)):
                continue
            label = _("Corregido en parte")
        if _are_only_doubts_gone(finding, present):  # "Was undecided, and did not recur"
            yield _make_line(Tone.NEUTRAL, _("Estaba sin decidir, y no se ha repetido"), summarize_finding(finding))
        else:
            yield _make_line(Tone.GOOD, label, summarize_finding(finding))


def _can_recur(harm: Harm, gone_effects: set[str]) -> bool:
    """Return whether the request still has the effect that a harm's fault hit, and some effect that it harmed.

    Code that no longer sends its mail has no error to swallow either. That is no fix.
    """
    if harm.gap and name_effect(harm.gap.kind, harm.gap.target) in gone_effects:
        return False
    return bool(_name_effects(harm.effects) - gone_effects)


def _name_progress(finding: RankedFinding, present: _Search) -> str:
    """Return "Fixed", "No longer high" or "Partly fixed" for an earlier finding; "" if it has not improved."""
    if present.rules_out_all(finding, lowest=Severity.LOW):
        return _("Corregido")
    if present.rules_out_all(finding, lowest=finding.severity):
        return _("Ya no es de gravedad alta")
    may_be_worse = finding.severity is Severity.LOW and not present.rules_out_all(finding, lowest=Severity.HIGH)
    if may_be_worse:
        return ""
    if present.rules_out_part(finding, lowest=finding.severity):
        return _("Corregido en parte")
    return ""


def _are_only_doubts_gone(finding: RankedFinding, present: _Search) -> bool:
    """Return whether all that is gone of a finding was undecided. Nothing then shows that there was harm to fix."""
    if finding.risks:  # a setting has changed
        return False
    if finding.is_undecided:
        return True
    absences = present.check_absent(finding, finding.severity, same_fault=True)
    gone_harms = compress(finding.worst_harms, absences)
    return all(harm.kind is HarmKind.UNDECIDED for harm in gone_harms)


def _list_new(findings: Sequence[RankedFinding], past: _Search, report: DiagnosisReport) -> Iterator[Text]:
    """Yield "New: 1. a retry repeats an effect: `store.charge`" for each finding that the earlier report rules out.

    A finding is "Partly new" if a new harm has joined an older one, or one whose fault was not tried then.
    """
    for number, finding in enumerate(findings, start=1):
        # A low risk counts as high until a proof times its tasks. An incomplete proof must not make it look new.
        may_be_untimed = bool(report.notes) and not finding.harms
        lowest = Severity.LOW if may_be_untimed else finding.severity
        if past.rules_out_part(finding, lowest):
            label = _("Nuevo") if past.rules_out_all(finding, lowest) else _("Nuevo en parte")
            tone = Tone.BAD if finding.severity is Severity.HIGH else Tone.NEUTRAL
            yield _make_line(tone, label, f"{number}. {name_finding(finding)}")


def _warn_of_other_version(before: DiagnosisReport, report: DiagnosisReport) -> Text:
    """Return "The suite changed between the two diagnoses (1.7.0 → 1.8.0). What is new or fixed may come from …"."""
    unversioned = _("1.6.0 o anterior")
    warning = _(
        "La suite cambió entre los dos diagnósticos ({earlier} → {later}). Lo nuevo o corregido puede deberse a "
        "sus reglas, y no a la aplicación.",
        earlier=before.suite_version or unversioned,
        later=report.suite_version or unversioned,
    )
    return Marked(Tone.UNSURE, quote(warning))


def _make_line(tone: Tone, label: str, text: str) -> Text:
    return Marked(tone, label_texts([(label, text)]))


class _Search:
    """Looks in `report` for the findings of the `other` report.

    `lowest` is the lowest severity that counts as a match. With `HIGH`, a harm that is only low here is ruled out.
    """

    def __init__(self, report: DiagnosisReport, other: DiagnosisReport, *, needs_task: bool) -> None:
        """With `needs_task`, the report rules out nothing about a task that its proof did not examine."""
        self._report = report
        self._other = other
        self._examined_tasks = report.list_examined_tasks(other) if needs_task else None
        self._harms = [*list_harms(report), *list_accepted_harms(report)]
        # A harm that `ignore_effects` hides is not gone.
        ignored = _list_ignored_effects(report)
        self.may_ignore_more = bool(ignored) and ignored != _list_ignored_effects(other)

    def rules_out_all(self, finding: RankedFinding, lowest: Severity) -> bool:
        """Return whether the whole finding is absent here: no fault at all does its harm."""
        return all(self.check_absent(finding, lowest, same_fault=False))

    def rules_out_part(self, finding: RankedFinding, lowest: Severity) -> bool:
        """Return whether one of a finding's risks is absent here, or one of its faults does not do its harm."""
        return any(self.check_absent(finding, lowest, same_fault=True))

    def check_absent(self, finding: RankedFinding, lowest: Severity, *, same_fault: bool) -> list[bool]:
        """Return for each risk of a finding, or else for each of its worst harms, whether the report rules it out."""
        if any(note.code not in _COMPARABLE_NOTES for note in self._report.notes):  # as when it was interrupted
            return [False]
        risks = _select_deciding_risks(finding, lowest)
        if not risks:
            return [self._rules_out_harm(harm, lowest, same_fault=same_fault) for harm in finding.worst_harms]
        # If the harmed tasks were not examined here, a lower rating proves nothing. The setting itself must be gone.
        if not self._has_examined(harm.trigger.task for harm in finding.worst_harms):
            lowest = Severity.LOW
        return [self._rules_out_risk(risk, lowest) for risk in risks]

    def _rules_out_risk(self, sought: Risk, lowest: Severity) -> bool:
        """Return whether a risk's cause is absent here: as a risk, as an accepted cause, and behind any high harm."""
        report = self._report
        if sought.diagnosis.cause.is_observed:  # a publication before its commit shows only if that code runs
            has_run_its_tasks = report.is_proved and self._has_examined(sought.tasks)
            if not has_run_its_tasks:
                return False
        risks = [risk for risk in report.risks if risk.rating.severity in (Severity.HIGH, lowest)]
        causes = {risk.diagnosis for risk in risks if not risk.is_tradeoff}
        causes |= report.accepted_causes
        causes |= {harm.cause for harm in self._harms if harm.severity is Severity.HIGH}
        return sought.diagnosis not in causes

    def _rules_out_harm(self, sought: Harm, lowest: Severity, *, same_fault: bool) -> bool:
        """Return whether this report tried a harm's fault, and has no such harm.

        With `same_fault`, a charge that a lost answer repeated is ruled out even if a crash still repeats it.
        """
        candidates = [harm for harm in self._harms if harm.severity in (Severity.HIGH, lowest)]
        candidates = [harm for harm in candidates if harm.is_overlap == sought.is_overlap]
        if same_fault:
            candidates = [harm for harm in candidates if _includes_fault(harm.trigger, sought.trigger)]
        if any(_confirms_doubt(harm, sought) for harm in candidates):
            return False
        if not self._has_tried(sought, lowest):
            return False
        keys = _identify_harm(sought)
        return all(keys.isdisjoint(_identify_harm(harm)) for harm in candidates)

    def _has_examined(self, tasks: Iterable[str]) -> bool:
        """Return whether this proof examined all these tasks, or the search does not require that."""
        if self._examined_tasks is None:
            return True
        return all(task in self._examined_tasks for task in tasks if task)

    def _has_tried(self, harm: Harm, lowest: Severity) -> bool:
        """Return whether this proof made and decided a harm's fault, or its code has no place for that fault."""
        if not harm.row:  # it came from a fault under load, which has no trial to compare
            return False
        if self.may_ignore_more:
            return False
        if not self._has_examined([harm.trigger.task, harm.task]):
            return False

        fault = _identify_fault(harm.trigger)
        rows = [row for row in self._report.crashes if _identify_fault(row.point) == fault]
        if rows:
            return self._has_decided(harm, rows, lowest)
        if harm.is_overlap:  # a fix, such as a new lock, changes the effects at which a run is held
            return self._has_decided_overlaps(harm)
        return self._has_no_place_for_fault(harm, lowest)

    def _has_decided(self, harm: Harm, rows: Sequence[CrashRow], lowest: Severity) -> bool:
        """Return whether these trials of a harm's fault all have a clear result, and include the harm's own line."""
        if self._may_have_omitted(harm, lowest):
            tried_sites = {row.point.effect.site for row in rows if row.point.effect}
            if not tried_sites.issuperset(self._list_required_sites(harm)):
                return False
        return not any(_leaves_in_doubt(row, harm) or _is_loss_only_noted(row, harm) for row in rows)

    def _has_decided_overlaps(self, harm: Harm) -> bool:
        """Return whether this proof decided every overlap of the harm's task with the same kind of second run."""
        report = self._report
        point = harm.trigger
        rows = [row for row in report.overlap_rows if (row.point.task, row.point.rival) == (point.task, point.rival)]
        if rows:
            return not any(_leaves_in_doubt(row, harm) for row in rows)

        # A fix may remove a task's second copy, or a view's late write. A whole proof then has nothing to overlap.
        can_race_vanish = point.may_stay_undecided
        if not can_race_vanish:
            return False
        lacks_trials = report.is_partial or any(fact.code in (*_OMISSIONS, "one_slot") for fact in report.unexamined)
        return report.with_overlaps and not lacks_trials

    def _has_no_place_for_fault(self, harm: Harm, lowest: Severity) -> bool:
        """Return whether a fault has no trial here because the code differs, and not because the proof skipped it.

        If `charge` no longer sends the mail itself, no trial can make that mail fail in `charge`.
        """
        report = self._report
        point = harm.trigger
        has_tried_such_faults = bool(report.error_rows) if harm.is_error else report.with_crashes
        if not has_tried_such_faults or report.is_partial:
            return False

        task_effects = {(effect.kind, effect.target) for effect in report.request_effects if effect.task == point.task}
        has_omissions = any(fact.code in _OMISSIONS for fact in report.unexamined)
        may_be_among_omissions = point.trial.hits_web or not task_effects
        if has_omissions and may_be_among_omissions:
            return False
        if not self._may_have_omitted(harm, lowest):
            return True

        # The trial may have been left out as rare, so only the task's effects can show that its place is gone.
        if not task_effects:
            return True
        if point.effect is None:  # every task has a step such as "started"
            return False
        return (point.effect.kind, point.effect.target) not in task_effects

    def _may_have_omitted(self, harm: Harm, lowest: Severity) -> bool:
        """Return whether `--severity high` may have left out a trial that would show this harm."""
        if lowest is Severity.HIGH:  # the rare faults that it leaves out can give only low harm
            return False
        return bool(self._report.omitted_trials) and harm.rating.occasion not in _ALWAYS_TRIED

    def _list_required_sites(self, harm: Harm) -> list[str]:
        """Return the sites, or places in the code, at which this report must have tried a harm's fault.

        A task writes `jobs` twice, and the harm was at the second write. It is still the second if an edit moved its
        line. If the edit added or removed such writes, a low harm's fault must be tried at all of them.
        """
        point = harm.trigger
        sites = _list_similar_sites(self._report, point)
        other_sites = _list_similar_sites(self._other, point)
        if point.effect and len(sites) == len(other_sites):
            for site, other_site in zip(sites, other_sites, strict=True):
                if other_site == point.effect.site:
                    return [site]
        return sites if harm.severity is Severity.LOW else []


def _select_deciding_risks(finding: RankedFinding, lowest: Severity) -> list[Risk]:
    """Return the risks whose absence makes a finding fixed or new.

    If only high results count, a low risk that merely shares the finding with a high one is left out.
    """
    if lowest is Severity.LOW:
        return finding.risks
    worst_causes = {harm.cause for harm in finding.worst_harms}
    worst_risks = [
        risk for risk in finding.risks if risk.rating.severity is Severity.HIGH or risk.diagnosis in worst_causes
    ]
    return worst_risks or finding.risks


def _list_ignored_effects(report: DiagnosisReport) -> list[Fact]:
    return [fact for fact in report.unexamined if fact.code == "ignored_effects"]


def _list_similar_sites(report: DiagnosisReport, point: CrashPoint) -> list[str]:
    """Return in order the sites at which a fault's task has an effect of the same kind and target as the fault's."""
    if not point.effect:
        return []
    sought = (point.task, point.effect.kind, point.effect.target)
    return [effect.site for effect in report.request_effects if (effect.task, effect.kind, effect.target) == sought]


def _leaves_in_doubt(row: CrashRow, harm: Harm) -> bool:
    """Return whether a trial cannot tell if a harm is gone."""
    if row.is_unexamined:
        return True
    if row.are_doubts_accepted:  # accepting a doubt about a charge does not show that the charge is no longer repeated
        return bool(_name_effects(row.effects) & _name_effects(harm.effects))
    return row.is_undecided


def _is_loss_only_noted(row: CrashRow, harm: Harm) -> bool:
    """Return whether one error still loses the work, and only `[app] lost_work` has made that a note."""
    if harm.kind is not HarmKind.UNRETRIED:
        return False
    has_failed_visibly = row.error is not None and row.error.outcome is ErrorOutcome.FAILED
    return has_failed_visibly and row.lacks_work


def _identify_fault(point: CrashPoint) -> Hashable:
    """Return a key that matches the same fault in another proof. It lacks the source line, which a fix moves."""
    effect = name_effect(point.effect.kind, point.effect.target) if point.effect else None
    return point.task, point.trial, point.step, point.fault, point.rival, effect


def _includes_fault(point: CrashPoint, other: CrashPoint) -> bool:
    """Return whether harm after the fault `point` implies the same harm after the fault `other`.

    If one refused call does a harm, so does a call that is refused every time. The reverse does not hold.
    """
    if _identify_fault(point) != _identify_fault(other):
        return False
    return other.is_permanent or not point.is_permanent


def _confirms_doubt(harm: Harm, doubt: Harm) -> bool:
    """Return whether the fault that left `doubt` undecided does `harm` to one of the same effects.

    A crash may have repeated a charge, and now it certainly does. The doubt is gone, but that is no fix.
    """
    if doubt.kind is not HarmKind.UNDECIDED:
        return False
    if _identify_fault(harm.trigger) != _identify_fault(doubt.trigger):
        return False
    if not doubt.effects:  # it was about the whole trial
        return True
    return bool(_name_effects(doubt.effects) & _name_effects(harm.effects))


def _identify_harm(harm: Harm) -> set[Hashable]:
    """Return the keys of a harm. Harms of two proofs are the same if they share one.

    A repeat is known by each effect that it repeats, and any other harm by the effect at which the work stopped.
    Without those, it is known by its cause.
    """
    if harm.is_repeat and harm.effects:
        return {(harm.task, harm.has_expired_mark, name) for name in _name_effects(harm.effects)}
    if harm.gap and not harm.is_repeat:
        return {(harm.task, "stops", harm.is_loss, name_effect(harm.gap.kind, harm.gap.target))}
    return {(harm.task, harm.has_expired_mark, harm.cause.value)}


def _name_effects(effects: Iterable[EffectDifference | RequestEffect]) -> set[str]:
    """Return names such as "sql orders", which stay the same when a line moves."""
    return {name_effect(effect.kind, effect.target) for effect in effects}
