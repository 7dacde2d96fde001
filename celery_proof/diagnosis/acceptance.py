"""Set aside the harm that the experiment file's `[[accept]]` tables cover, and write the table that would cover more.

An accepted finding moves from its row's `diagnoses` to its `accepted`, so no verdict counts it.
A table with `errors` covers only injected errors, one with `overlaps` only overlaps, and any other only crashes.

An exact table, as `accept` writes it, stands alone and covers only what it lists. With `risk`, it covers a risk of the
settings and the harm that this causes. Without, it covers a harm in the code, or a doubt.

The other tables of one task add up, unless they have `before` or `errors`.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace

from celery_accounting.effects.record import EffectKind
from celery_accounting.faults import EVERY_TIME
from celery_proof.diagnosis.harms import list_accepted_harms, list_harms, list_load_harms
from celery_proof.diagnosis.model import Acceptance, DiagnosisReport, Risk, RiskVerdict, choose_risk
from celery_proof.proof.judge.stored_harms import (
    add_doubt_beside_low_harm,
    add_error_doubt,
    has_unknown_task,
    list_hidden_doubts,
    list_row_harms,
)
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import Deviation, EffectDifference, name_effect
from celery_proof.proof.model.row import CrashRow
from celery_proof.proof.model.severity import Damage, Severity
from celery_proof.proof.under_load import Proof
from experimento.account.outcomes import Outcome
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import to_document
from experimento.causes.model import Fact
from experimento.system.file.accept_table import ANY_CRASH

Offer = Acceptance  # a table that would accept a finding, once it has a reason
_IDENTIFYING_VALUES = ("name", "setting", "queue")  # of a risk's fact; the others may differ from run to run


class Coverage:
    """Decides which harms and effects the tables of a report cover."""

    def __init__(self, report: DiagnosisReport) -> None:
        self._tables = report.acceptances
        self._risks = report.risks
        self._harms = [*list_harms(report), *list_accepted_harms(report)]
        self._needs: dict[tuple[Acceptance, ...], Counter[str]] = {}

    def is_acceptable(self, harm: Harm) -> bool:
        """Return whether a table that is not exact could cover a harm. None can if a risk of the settings caused it."""
        risk = choose_risk(harm.finding, self._risks)
        return harm.is_crash_outcome and (risk is None or risk.is_tradeoff)

    def find_cover(self, harm: Harm) -> list[Acceptance]:
        """Return the tables that together cover a harm; none if any of its effects is left."""
        tables = self._list_tables(harm)
        if risk_tables := [table for table in tables if table.risk]:
            return risk_tables
        if not harm.effects:
            bare_tables = [table for table in tables if not table.effects]
            # A repeat that only a witness saw may be of any effect.
            return bare_tables if bare_tables or not harm.is_loss else tables
        covers = [self._find_effect_cover(harm, effect) for effect in harm.effects]
        if not all(covers):
            return []
        return list(dict.fromkeys(table for cover in covers for table in cover))

    def drop_accepted_repeats(self, harm: Harm) -> Harm:
        """Return a harm without the repeats that a table covers."""
        if not harm.is_repeat:
            return harm
        open_effects = tuple(effect for effect in harm.effects if not self._find_effect_cover(harm, effect))
        return replace(harm, effects=open_effects or harm.effects)

    def list_concerned_harms(self, *tables: Acceptance) -> list[Harm]:
        """Return the harms with the task, the outcome and the crash of any of some tables, covered or not."""
        return [harm for harm in self._harms if any(concerns(table, harm) for table in tables)]

    def list_uncovered_effects(self, table: Acceptance) -> list[EffectDifference]:
        """Return the effects of a table's harms that no table covers."""
        harms = [harm for harm in self._harms if table in self._list_tables(harm) and not self.find_cover(harm)]
        return [effect for harm in harms for effect in harm.effects if not self._find_effect_cover(harm, effect)]

    def choose_offered_outcome(self, harm: Harm) -> str:
        """Return the outcome for a harm's table; "" unless its cause is in the code or the file tries to accept it."""
        if not (harm.task and self.is_acceptable(harm)):
            return ""
        if tables := self._list_adding_tables(harm):
            return tables[0].outcome
        return harm.finding.outcome if harm.is_in_code else ""

    def make_offers(self, harms: Sequence[Harm], verdicts: Sequence[RiskVerdict]) -> list[Offer]:
        """Return the narrowest tables that together accept a finding, as far as it can be accepted."""
        risks = [verdict.risk for verdict in verdicts if verdict.risk and not verdict.risk.is_tradeoff]
        offers = [_offer_risk(risk, harms) for risk in risks]
        for severity in Severity:  # a table for the high harms may already cover some low ones
            groups = defaultdict(list)
            for harm in harms:
                if harm.severity is severity and not any(self._covers(offer, harm) for offer in offers):
                    # A table with `effects` covers no repeat that only a witness saw.
                    groups[_outline_table(harm), harm.is_loss or bool(harm.effects)].append(harm)
            offers += [self._narrow(outline, group) for (outline, _has_effects), group in groups.items() if outline]
        return list(dict.fromkeys(offers))

    def _covers(self, offer: Offer, harm: Harm) -> bool:
        if not concerns(offer, harm):
            return False
        if not harm.effects:
            return harm.is_loss or not offer.effects
        return bool(offer.risk) or all(self._select_covering_tables([offer], effect) for effect in harm.effects)

    def _narrow(self, outline: Offer, harms: Sequence[Harm]) -> Offer:
        """Limit a table to the tasks, or to the faults and the effects, of some harms."""
        if outline.risk:
            tasks = {harm.finding.task for harm in harms}
            return replace(outline, tasks=tuple(sorted(tasks)) if all(tasks) else ())
        outline = replace(outline, faults=_list_faults(harms))
        gaps = () if outline.overlaps else _list_gaps(harms)  # a race shows at several holds
        table = replace(outline, errors=gaps or outline.errors) if outline.errors else replace(outline, before=gaps)
        wanted = {_shorten(spell_item(effect.kind, effect.target)) for harm in harms for effect in harm.effects}
        items = map(_shorten, self._count_needed_items((table,)).elements())
        return replace(
            table, effects=tuple(sorted(item for item in items if item in wanted)), changes=_list_changes(harms)
        )

    def _list_tables(self, harm: Harm) -> list[Acceptance]:
        return [
            table for table in self._tables if concerns(table, harm) and (table.is_exact or self.is_acceptable(harm))
        ]

    def _list_adding_tables(self, harm: Harm) -> list[Acceptance]:
        return [table for table in self._list_tables(harm) if not (table.gaps or table.is_exact)]

    def _find_effect_cover(self, harm: Harm, effect: EffectDifference) -> list[Acceptance]:
        groups = [[table] for table in self._list_tables(harm) if table.gaps or table.is_exact]
        groups.append(self._list_adding_tables(harm))
        return [table for group in groups for table in self._select_covering_tables(group, effect)]

    def _select_covering_tables(self, tables: Sequence[Acceptance], effect: EffectDifference) -> list[Acceptance]:
        """Return those of some tables that cover an effect when their items are added up."""
        tables = [table for table in tables if _allows_changes(table, effect)]
        name = spell_item(effect.kind, effect.target)
        kind = effect.kind.value
        items = Counter(item for table in tables for item in table.effects)
        unnamed = self._count_needed_items(tuple(tables)) - items
        unnamed_of_kind = sum(lines for item, lines in unnamed.items() if item.split()[0] == kind)
        needed_kind_items = unnamed_of_kind if _needs_item_per_line(effect) else 1
        if not unnamed[name] or items[kind] >= needed_kind_items:
            return [table for table in tables if name in table.effects or kind in table.effects]
        bare_tables = [table for table in tables if not (table.effects or table.is_exact)]
        return [table for table in bare_tables if self._count_needed_items((table,)).total() == 1]

    def _count_needed_items(self, tables: tuple[Acceptance, ...]) -> Counter[str]:
        """Return how often some tables have to list each effect. Otherwise one mail would stand for all."""
        if tables not in self._needs:
            lines = set()
            for harm in self.list_concerned_harms(*tables):
                for effect in harm.effects:
                    line = (effect.where, effect.caller) if _needs_item_per_line(effect) else ()
                    lines.add((spell_item(effect.kind, effect.target), line))
            self._needs[tables] = Counter(name for name, _line in lines)
        return self._needs[tables]


def concerns(table: Acceptance, harm: Harm) -> bool:
    """Return whether a table names a harm, apart from its effects."""
    if table.kind not in ("", name_kind(harm)) or not _allows_severity(table, harm.severity):
        return False
    if table.risk:
        # An early publication stands for each rollback after it, whichever fault causes that.
        is_rollback = (
            Diagnosis.PUBLISHED_BEFORE_COMMIT in table.risks and harm.rating.damage is Damage.EARLY_PUBLICATION
        )
        return is_rollback or (_is_caused_by_risk(table, harm) and _names_task(table, harm.finding.task))
    if table.task != harm.task or not table.matches_fault(harm):
        return False
    has_outcome = table.outcome in ("", harm.finding.outcome) or (
        table.outcome == Outcome.LOST.value and harm.is_dropped
    )
    is_coverable = _needs_own_table(harm) if table.is_exact else harm.is_crash_outcome
    if not (is_coverable and has_outcome):
        return False
    if not table.gaps or ANY_CRASH in table.gaps:
        return True
    return harm.gap is not None and is_listed(harm.gap.kind, harm.gap.target, table.gaps)


def names_risk(table: Acceptance, cause: Diagnosis, fact: Fact, task: str) -> bool:
    """Return whether a table names a risk of the settings, whatever its severity. `task` is "" if it concerns none."""
    is_named = table.risk == cause.value and table.detail in ("", name_detail(fact))
    return is_named and not table.kind and _names_task(table, task)


def name_kind(harm: Harm) -> str:
    """Return a harm's `kind`, as a table spells it. A table for an unavoidable repeat must not hide a plain bug."""
    if harm.restarts_batch:
        return "batch"
    if harm.cause is Diagnosis.ONLY_READS:
        return "only_reads"
    return "expired" if harm.has_expired_mark else harm.kind.name.lower()


def name_detail(fact: Fact) -> str:
    """Return a risk's `detail`, which tells it from the other risks with its cause."""
    return " ".join([fact.code, *(str(fact.values[key]) for key in _IDENTIFYING_VALUES if key in fact.values)])


def _names_task(table: Acceptance, task: str) -> bool:
    return not table.named_tasks or task in table.named_tasks


def _allows_severity(table: Acceptance, severity: Severity) -> bool:
    return table.severity != Severity.LOW or severity is Severity.LOW


def _is_caused_by_risk(table: Acceptance, harm: Harm) -> bool:
    """A task that misses its row may have other reasons. They are ruled out while its early publication is seen."""
    if harm.cause is Diagnosis.UNDECIDED:
        return any(risk.cause.is_observed and risk in harm.finding.candidates for risk in table.risks)
    is_other_setting = bool(table.detail) and not table.risks
    return table.risk == harm.cause.value and _is_in_settings(harm) and not is_other_setting


def _is_in_settings(harm: Harm) -> bool:
    is_unexplained = harm.kind is HarmKind.UNDECIDED or harm.cause is Diagnosis.UNDECIDED
    return not (harm.is_in_code or is_unexplained or harm.cause is Diagnosis.BREAKS_LATER_REQUESTS)


def _needs_own_table(harm: Harm) -> bool:
    """Return whether a harm is for an exact table without `risk`. No table covers a trial that has no result."""
    if harm.cause is Diagnosis.ONLY_READS:
        return True
    if harm.kind is HarmKind.UNDECIDED and (harm.row is None or has_unknown_task(harm.row)):
        return False
    is_of_fault = harm.trial.is_fault and harm.cause is not Diagnosis.BREAKS_LATER_REQUESTS
    return bool(harm.task) and is_of_fault and not _is_in_settings(harm)


def _offer_risk(risk: Risk, harms: Sequence[Harm]) -> Offer:
    table = Offer(
        risk=risk.diagnosis.value,
        risks=(risk.diagnosis,),
        tasks=tuple(sorted(risk.tasks)),
        detail="" if risk.tasks else name_detail(risk.fact),
    )
    severities = [risk.rating.severity, *(harm.severity for harm in harms if concerns(table, harm))]
    return replace(table, severity=min(severities, key=list(Severity).index).value)


def _outline_table(harm: Harm) -> Offer | None:
    """Return the keys that a harm shares with all the others of its table; None if it cannot be accepted."""
    table = Offer(kind=name_kind(harm), severity=harm.severity.value)
    if _is_in_settings(harm):  # but no setting predicted it, as in a faulty deploy
        return replace(table, risk=harm.cause.value)
    if not _needs_own_table(harm):
        return None
    outcome = harm.finding.outcome if harm.is_crash_outcome else ""
    return replace(
        table, task=harm.task, outcome=outcome, errors=(ANY_CRASH,) if harm.is_error else (), overlaps=harm.is_overlap
    )


def _list_faults(harms: Sequence[Harm]) -> tuple[str, ...]:
    """Return the `faults` of a new table. `refused` also stands for `refused_every_time`."""
    codes = {harm.trigger.fault_code for harm in harms if harm.trigger.fault}
    return tuple(sorted(codes - {code + EVERY_TIME for code in codes}))


def _list_gaps(harms: Sequence[Harm]) -> tuple[str, ...]:
    """Return the `before` or the `errors` of a new table; none if some fault came at no effect."""
    # The two copies of a task race, so the next proof may show their repeat at another publication.
    any_target = {EffectKind.PUBLISH} if any(harm.is_published_twice for harm in harms) else set()
    effects = [harm.gap for harm in harms if harm.gap]
    gaps = [name_effect(effect.kind, "" if effect.kind in any_target else effect.target) for effect in effects]
    return tuple(dict.fromkeys(gaps)) if len(gaps) == len(harms) else ()


def is_listed(kind: EffectKind, target: str, items: Iterable[str]) -> bool:
    """Return whether a list of the experiment file has an effect, by its kind alone or with its target."""
    return any(item in (kind.value, spell_item(kind, target)) for item in items)


def spell_item(kind: EffectKind, target: str) -> str:
    """Return an effect with its target, also for a mail. The blank after the kind stays if there is no target."""
    return f"{kind} {' '.join(target.split())}"


def _allows_changes(table: Acceptance, effect: EffectDifference) -> bool:
    return not table.changes or set(effect.changed) <= set(table.changes)


def _list_changes(harms: Sequence[Harm]) -> tuple[str, ...]:
    """Return the `changes` of a new table; none if its writes only add rows to their own tables."""
    effects = [effect for harm in harms for effect in harm.effects]
    changes = {name for effect in effects for name in effect.changed}
    return () if changes <= {effect.target for effect in effects} else tuple(sorted(changes))


def _shorten(item: str) -> str:
    kind, _blank, target = item.partition(" ")
    return name_effect(kind, target)


def _needs_item_per_line(effect: EffectDifference) -> bool:
    return effect.deviation is not Deviation.MISSING or effect.kind is EffectKind.MAIL


def apply_acceptances(report: DiagnosisReport) -> DiagnosisReport:
    """Return the report without the findings that its `acceptances` cover, and with one for each open doubt."""
    report = replace(report, crashes=tuple(map(add_error_doubt, report.crashes)))
    if report.is_high_only:
        report = replace(report, crashes=tuple(map(add_doubt_beside_low_harm, report.crashes)))
    if not report.acceptances:
        return report
    report = _choose_accepted_worst_cases(_set_aside_risks(report))
    harms_by_table = defaultdict(list)
    for are_doubts in (False, True):  # an accepted harm may uncover a doubt
        coverage = Coverage(report)
        for harm in list_harms(report):
            if (harm.kind is HarmKind.UNDECIDED) == are_doubts:
                for table in coverage.find_cover(harm):
                    harms_by_table[table].append(harm)
        rows = [
            _set_aside_in_row(row, list_row_harms(row, report.request_effects), coverage, are_doubts=are_doubts)
            for row in report.crashes
        ]
        report = replace(report, crashes=tuple(rows))
    acceptances = [
        replace(
            table,
            count=_count_requests(harms_by_table[table]),
            causes=tuple(dict.fromkeys(harm.cause for harm in harms_by_table[table])),
            has_occurred=bool(coverage.list_concerned_harms(table)),
        )
        for table in report.acceptances
    ]
    proofs = [_set_aside_under_load(proof, coverage) for proof in report.proofs]
    return replace(report, proofs=tuple(proofs), acceptances=tuple(acceptances))


def _set_aside_risks(report: DiagnosisReport) -> DiagnosisReport:
    """Take the accepted tasks out of each risk, and drop a risk that has none left."""
    risks = []
    causes_by_table = {}
    unpatched = list(report.patch.remaining)
    for risk in report.risks:
        tables = () if risk.is_tradeoff else report.acceptances
        # Only a proof can tell that a risk is low, so only a proof can tell that it no longer is.
        severity = risk.rating.severity if report.is_proved else Severity.LOW
        open_tasks = []
        for task in risk.tasks or ("",):
            naming = [table for table in tables if names_risk(table, risk.diagnosis, risk.fact, task)]
            covering = [table for table in naming if _allows_severity(table, severity)]
            causes_by_table.update(dict.fromkeys(covering, (risk.diagnosis,)))
            if not covering:
                open_tasks.append(task)
            if naming and not covering:  # the patch left it out before its severity was known
                unpatched.append(risk.diagnosis)
        if open_tasks:
            risks.append(risk.keep_tasks([task for task in open_tasks if task]))
    return replace(
        report,
        risks=tuple(risks),
        patch=replace(report.patch, remaining=tuple(dict.fromkeys(unpatched))),
        acceptances=tuple(
            replace(table, risks=causes_by_table.get(table, table.risks)) for table in report.acceptances
        ),
    )


def _choose_accepted_worst_cases(report: DiagnosisReport) -> DiagnosisReport:
    """An undecided row needs no decision if the tables cover the harm that it may be."""
    coverage = Coverage(replace(report, crashes=tuple(row.worst_case or row for row in report.crashes)))

    def choose_row(row: CrashRow) -> CrashRow:
        if not row.worst_case:
            return row
        if harms := list_row_harms(row.worst_case, report.request_effects):
            is_covered = all(map(coverage.find_cover, harms))
        else:  # only a lease is in doubt, and the file accepts what it does after other errors
            is_covered = any(
                table.errors and table.task == row.point.task and not table.is_exact for table in report.acceptances
            )
        return row.worst_case if is_covered else row

    return replace(report, crashes=tuple(map(choose_row, report.crashes)))


def _count_requests(harms: Sequence[Harm]) -> int:
    crashes = {harm.trigger for harm in harms if harm.row}
    return len(crashes) + sum(harm.finding.count for harm in harms if not harm.row)


def _set_aside_in_row(row: CrashRow, harms: Sequence[Harm], coverage: Coverage, *, are_doubts: bool) -> CrashRow:
    """Set aside either a row's covered doubts, or its other covered harms."""
    accepted = []
    documents = []
    for harm in harms:
        if (harm.kind is HarmKind.UNDECIDED) == are_doubts and (cover := coverage.find_cover(harm)):
            reasons = "; ".join(dict.fromkeys(table.reason for table in cover))
            accepted.append(harm)
            documents.append({**harm.to_document(row.effects), "reason": reasons})
    if not accepted:
        return row
    rest = [harm for harm in harms if harm not in accepted]
    if are_doubts:
        row = replace(row, are_doubts_accepted=all(harm.kind is not HarmKind.UNDECIDED for harm in rest))
    else:
        rest += list_hidden_doubts(row, harms, accepted)
    return replace(
        row, diagnoses=tuple(harm.to_document(row.effects) for harm in rest), accepted=(*row.accepted, *documents)
    )


def _set_aside_under_load(proof: Proof, coverage: Coverage) -> Proof:
    accepted = [harm.finding for harm in list_load_harms(proof) if coverage.find_cover(harm)]
    if not accepted:
        return proof
    rest = [finding for finding in proof.findings if finding not in accepted]
    delays = sum(finding.count for finding in accepted if HarmKind.of(finding) is HarmKind.DELAYED)
    return replace(proof, diagnoses=tuple(map(to_document, rest)), accepted_delays=delays)
