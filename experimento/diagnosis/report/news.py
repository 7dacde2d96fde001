"""Say which findings have been fixed since an earlier diagnosis, and which are new.

What either diagnosis did not try, did not decide, accepted or ignored is neither.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import compress

from comun.i18n.language import _
from experimento.diagnosis.harms import list_accepted_harms, list_harms
from experimento.diagnosis.model import NO_WEB_ERRORS, UNCRASHED, DiagnosisReport, Risk
from experimento.diagnosis.ranking import RankedFinding, rank_findings
from experimento.diagnosis.report.findings_text import name_finding, summarize_finding
from experimento.diagnosis.report.risk_text import label_texts, quote
from experimento.output.document import Marked, Text, Tone
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.points import CrashPoint, name_effect
from experimento.proof.model.row import CrashRow, ErrorOutcome
from experimento.proof.model.severity import Occasion, Severity

_OMISSIONS = (*NO_WEB_ERRORS, "no_web", "silent_web", "no_effects", "ignored_tasks")
_ALWAYS_TRIED = (Occasion.OUTSIDE_CALL, Occasion.TIME_LIMIT)


def list_news(before: DiagnosisReport, report: DiagnosisReport, findings: Sequence[RankedFinding]) -> list[Text]:
    """Return a line for each change. After an upgrade of the suite, add that its rules may explain them."""
    lines = list(_list_changed_findings(before, report, findings))
    if lines and before.suite_version != report.suite_version:
        earlier, later = (side.suite_version or _("1.6.0 o anterior") for side in (before, report))
        caveat = _(
            "La suite cambió entre los dos diagnósticos ({earlier} → {later}). Lo nuevo o corregido puede deberse a "
            "sus reglas, y no a la aplicación.",
            earlier=earlier,
            later=later,
        )
        lines.append(Marked(Tone.UNSURE, quote(caveat)))
    return lines


def _list_changed_findings(
    before: DiagnosisReport, report: DiagnosisReport, findings: Sequence[RankedFinding]
) -> Iterator[Text]:
    """Yield a line for the effects that are gone, and one for each finding that is fixed or new, wholly or partly."""
    has_other_request = report.has_other_request(before)
    present = _Search(report, before, needs_task=True)
    past = _Search(before, report, needs_task=has_other_request)  # if a request gains a task, its findings are new
    gone = _list_effect_names(before) - _list_effect_names(report)
    if gone and report.request_effects and present.ignores_no_more and not has_other_request:
        yield Marked(Tone.UNSURE, label_texts([(_("Ya no ocurre en ninguna petición"), ", ".join(sorted(gone)))]))
    for finding in rank_findings(before):
        label = _name_progress(finding, present)
        tone = Tone.GOOD
        if label and _lacks_only_doubts(finding, present):
            label = _("Estaba sin decidir, y no se ha repetido")
            tone = Tone.NEUTRAL
        # Code that never sends its mail has no error to swallow either.
        if label and gone.isdisjoint(name_effect(effect.kind, effect.target) for effect in finding.effects):
            yield Marked(tone, label_texts([(label, summarize_finding(finding))]))
    for number, finding in enumerate(findings, start=1):
        # A finding joins several harms. One that has come back may have joined an older or an untried one.
        is_untimed = bool(report.notes) and not finding.harms  # a low risk counts as high until a proof times it
        lowest = Severity.LOW if is_untimed else finding.severity
        if any(past.check_absent(finding, lowest, by_trigger=True)):
            label = _("Nuevo") if all(past.check_absent(finding, lowest)) else _("Nuevo en parte")
            tone = Tone.BAD if finding.severity is Severity.HIGH else Tone.NEUTRAL
            yield Marked(tone, label_texts([(label, f"{number}. {name_finding(finding)}")]))


def _list_effect_names(report: DiagnosisReport) -> set[str]:
    return {name_effect(effect.kind, effect.target) for effect in report.request_effects}


def _name_progress(finding: RankedFinding, present: "_Search") -> str:
    if all(present.check_absent(finding, Severity.LOW)):
        return _("Corregido")
    if all(present.check_absent(finding, finding.severity)):
        return _("Ya no es de gravedad alta")
    if finding.severity is Severity.LOW and not all(present.check_absent(finding, Severity.HIGH)):  # it may be worse
        return ""
    return _("Corregido en parte") if any(present.check_absent(finding, finding.severity, by_trigger=True)) else ""


def _lacks_only_doubts(finding: RankedFinding, present: "_Search") -> bool:
    """Return whether all that is gone of a finding was undecided. Nothing then shows that there was harm to fix."""
    if finding.risks:  # a setting has changed
        return False
    absences = present.check_absent(finding, finding.severity, by_trigger=True)
    absent_harms = compress(finding.worst_harms, absences)
    return all(harm.kind is HarmKind.UNDECIDED or finding.is_undecided for harm in absent_harms)


class _Search:
    """Looks in one report for the findings of another."""

    def __init__(self, report: DiagnosisReport, other: DiagnosisReport, *, needs_task: bool) -> None:
        """With `needs_task`, the report rules out nothing about a task that its proof did not examine."""
        self._report = report
        self._other = other
        self._examined_tasks = report.list_examined_tasks(other) if needs_task else None
        self._harms = [*list_harms(report), *list_accepted_harms(report)]
        ignored = [[fact for fact in side.unexamined if fact.code == "ignored_effects"] for side in (report, other)]
        self.ignores_no_more = ignored[0] in ([], ignored[1])

    def check_absent(self, finding: RankedFinding, lowest: Severity, *, by_trigger: bool = False) -> list[bool]:
        """Return for each risk of a finding, or else each worst harm, whether the report rules it out.

        With `by_trigger`, the same harm after another fault does not count.
        """
        if any(note.code not in (*UNCRASHED, "restart_differs") for note in self._report.notes):
            return [False]
        risks = finding.risks
        if lowest is Severity.HIGH:  # a low risk that shares a finding with a high one is neither new nor fixed
            causes = {harm.cause for harm in finding.worst_harms}
            risks = [risk for risk in risks if risk.rating.severity is lowest or risk.diagnosis in causes] or risks
        if risks:
            # Without its tasks, only a change of the settings counts, and not a lower rating.
            if not self._has_examined(harm.trigger.task for harm in finding.worst_harms):
                lowest = Severity.LOW
            return [self._lacks_risk(risk, lowest) for risk in risks]
        present = [harm for harm in self._harms if harm.severity in (Severity.HIGH, lowest)]

        def is_absent(harm: Harm) -> bool:
            peers = [peer for peer in present if peer.is_overlap == harm.is_overlap]
            if by_trigger:
                peers = [peer for peer in peers if _includes_fault(peer.trigger, harm.trigger)]
            if any(_confirms_doubt(peer, harm) for peer in peers):
                return False
            keys = _identify_harm(harm)
            return self._has_tried(harm, lowest) and all(keys.isdisjoint(_identify_harm(peer)) for peer in peers)

        return list(map(is_absent, finding.worst_harms))

    def _has_examined(self, tasks: Iterable[str]) -> bool:
        return self._examined_tasks is None or self._examined_tasks.issuperset(filter(None, tasks))

    def _lacks_risk(self, sought: Risk, lowest: Severity) -> bool:
        report = self._report
        cause = sought.diagnosis
        if cause.cause.is_observed and not (report.is_proved and self._has_examined(sought.tasks)):
            return False
        risks = [risk for risk in report.risks if risk.rating.severity in (Severity.HIGH, lowest)]
        remaining = {risk.diagnosis for risk in risks if not risk.is_tradeoff} | report.accepted_causes
        remaining |= {harm.cause for harm in self._harms if harm.severity is Severity.HIGH}
        return cause not in remaining

    def _has_tried(self, harm: Harm, lowest: Severity) -> bool:
        """Return whether the proof made and decided a harm's fault, or its code has no place for that fault.

        A fault that `--severity high` left out as rare could have given only a low harm.
        """
        report = self._report
        point = harm.trigger
        if not (harm.row and self.ignores_no_more and self._has_examined([point.task, harm.task])):
            return False
        may_be_omitted = lowest is Severity.LOW and report.omitted_trials and harm.rating.occasion not in _ALWAYS_TRIED
        if rows := [row for row in report.crashes if _identify_fault(row.point) == _identify_fault(point)]:
            tried_sites = {row.point.effect.site for row in rows if row.point.effect}
            lacks_site = may_be_omitted and not tried_sites.issuperset(self._list_current_sites(harm))
            is_open = any(_leaves_in_doubt(row, harm) or row.is_unexamined or _only_notes(row, harm) for row in rows)
            return not (lacks_site or is_open)
        has_kind = bool(report.error_rows) if harm.is_error else report.with_crashes
        if harm.is_overlap:  # a fix moves the holds
            return self._has_overlapped(harm)
        own = {(effect.kind, effect.target) for effect in report.request_effects if effect.task == point.task}
        is_unexamined = any(fact.code in _OMISSIONS for fact in report.unexamined)
        if not has_kind or report.is_partial or (is_unexamined and (point.trial.hits_web or not own)):
            return False
        if not may_be_omitted:
            return True
        return not own or (point.effect is not None and (point.effect.kind, point.effect.target) not in own)

    def _list_current_sites(self, harm: Harm) -> list[str]:
        """Return the sites at which this report must have tried a harm's fault.

        A task writes `jobs` twice, and the harm was at the second write. It is still the second if an edit moved its
        line. If the edit added or removed such writes, a rare fault must be tried at all of them.
        """
        point = harm.trigger
        sites = _list_similar_sites(self._report, point)
        other_sites = _list_similar_sites(self._other, point)
        if point.effect and point.effect.site in other_sites and len(sites) == len(other_sites):
            return [sites[other_sites.index(point.effect.site)]]
        return sites if harm.severity is Severity.LOW else []

    def _has_overlapped(self, harm: Harm) -> bool:
        point = harm.trigger
        rows = [
            row for row in self._report.overlap_rows if (row.point.task, row.point.rival) == (point.task, point.rival)
        ]
        if point.may_stay_undecided and not rows:  # a fix may remove the second copy, or the view's late write
            lacks_trials = any(fact.code in (*_OMISSIONS, "one_slot") for fact in self._report.unexamined)
            return self._report.with_overlaps and not (self._report.is_partial or lacks_trials)
        return bool(rows) and not any(_leaves_in_doubt(row, harm) or row.is_unexamined for row in rows)


def _list_similar_sites(report: DiagnosisReport, point: CrashPoint) -> list[str]:
    """Return in order the sites at which a fault's task has an effect of the same kind and target."""
    sought = point.effect and (point.task, point.effect.kind, point.effect.target)
    return [effect.site for effect in report.request_effects if (effect.task, effect.kind, effect.target) == sought]


def _leaves_in_doubt(row: CrashRow, harm: Harm) -> bool:
    """Return whether a row is undecided. Accepting a doubt about the harm's own effect does not decide it."""
    if not row.are_doubts_accepted:
        return row.is_undecided
    doubted = {name_effect(effect.kind, effect.target) for effect in row.effects}
    return any(name_effect(effect.kind, effect.target) in doubted for effect in harm.effects)


def _only_notes(row: CrashRow, harm: Harm) -> bool:
    """Return whether one error still loses the work, and only `[app] lost_work` has made that a note."""
    has_failed_visibly = row.error is not None and row.error.outcome is ErrorOutcome.FAILED
    return harm.kind is HarmKind.UNRETRIED and has_failed_visibly and row.lacks_work


def _identify_fault(point: CrashPoint) -> Hashable:
    """Identify a fault without its line, which a fix moves."""
    effect = point.effect and name_effect(point.effect.kind, point.effect.target)
    return point.task, point.trial, point.step, point.fault, point.rival, effect


def _includes_fault(point: CrashPoint, other: CrashPoint) -> bool:
    """If one refused call does a harm, so does a call that is refused every time. The reverse does not hold."""
    return _identify_fault(point) == _identify_fault(other) and (other.is_permanent or not point.is_permanent)


def _confirms_doubt(harm: Harm, doubt: Harm) -> bool:
    """Return whether a fault that was undecided now harms one of the same effects. That is no fix."""
    if doubt.kind is not HarmKind.UNDECIDED or _identify_fault(harm.trigger) != _identify_fault(doubt.trigger):
        return False
    doubted = {name_effect(effect.kind, effect.target) for effect in doubt.effects}
    return not doubted or any(name_effect(effect.kind, effect.target) in doubted for effect in harm.effects)


def _identify_harm(harm: Harm) -> set[Hashable]:
    """Identify a harm by what it repeats, or by where the work stops."""
    if harm.gap and not harm.is_repeat:
        return {(harm.task, "stops", harm.is_loss, name_effect(harm.gap.kind, harm.gap.target))}
    repeats = [name_effect(effect.kind, effect.target) for effect in harm.effects if harm.is_repeat]
    return {(harm.task, harm.has_expired_mark, name) for name in repeats or [harm.cause.value]}
