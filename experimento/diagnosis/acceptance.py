"""Set aside the harm that the experiment file's `[[accept]]` tables cover, and write the table that would cover more.

An accepted finding moves from its row's `diagnoses` to its `accepted`, so no verdict counts it.
The tables of one task add up, except that a table with `before` or `errors` stands alone.
A table with `errors` covers only injected errors, and any other table only crashes.
It also covers its harm after a supplementary error of any effect, which an older file could not list.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from celery_accounting.effects.record import EffectKind
from experimento.account.outcomes import Outcome
from experimento.causes.findings import to_document
from experimento.causes.model import UNDECIDED, Fact
from experimento.diagnosis.harms import list_accepted_harms, list_harms, list_load_harms, list_row_harms
from experimento.diagnosis.model import Acceptance, DiagnosisReport, RiskVerdict, choose_risk
from experimento.proof.model.harm import Harm, HarmKind
from experimento.proof.model.points import Deviation, EffectDifference, name_effect
from experimento.proof.model.row import CrashOutcome, CrashRow
from experimento.proof.under_load import Proof
from experimento.system.schema import ANY_CRASH


class Offer(NamedTuple):
    """The table that would accept a finding."""

    task: str
    outcome: str
    effects: tuple[str, ...]
    before: tuple[str, ...]
    changes: tuple[str, ...]
    is_correction: bool  # it adds to a table of the file
    errors: tuple[str, ...] = ()


class Coverage:
    """Decides which harms and effects the tables of a report cover."""

    def __init__(self, report: DiagnosisReport) -> None:
        self._tables = report.acceptances
        self._risks = report.risks
        self._harms = [*list_harms(report), *list_accepted_harms(report)]
        self._needs: dict[tuple[Acceptance, ...], Counter[str]] = {}

    def is_acceptable(self, harm: Harm) -> bool:
        """Return whether any table could cover a harm. None can if a risk of the settings caused it."""
        risk = choose_risk(harm.finding, self._risks)
        return harm.is_crash_outcome and (risk is None or risk.is_tradeoff)

    def find_cover(self, harm: Harm) -> list[Acceptance]:
        """Return the tables that together cover a harm; none if any of its effects is left."""
        if not self.is_acceptable(harm):
            return []
        if not harm.effects:
            tables = [table for table in self._tables if concerns(table, harm)]
            bare_tables = [table for table in tables if not table.effects]
            # A repeat that only a witness saw may be of any effect.
            return bare_tables if bare_tables or harm.is_repeat else tables
        covers = [self._find_effect_cover(harm, effect) for effect in harm.effects]
        if not all(covers):
            return []
        return list(dict.fromkeys(table for cover in covers for table in cover))

    def drop_accepted_repeats(self, harm: Harm) -> Harm:
        """Return a harm without the repeats that a table covers."""
        if not (harm.is_repeat and self.is_acceptable(harm)):
            return harm
        open_effects = tuple(effect for effect in harm.effects if not self._find_effect_cover(harm, effect))
        return replace(harm, effects=open_effects or harm.effects)

    def list_concerned_harms(self, *tables: Acceptance) -> list[Harm]:
        """Return the harms with the task, the outcome and the crash of any of some tables, covered or not."""
        return [harm for harm in self._harms if any(concerns(table, harm) for table in tables)]

    def list_uncovered_effects(self, table: Acceptance) -> list[EffectDifference]:
        """Return the effects of a table's harms that no table covers."""
        harms = [harm for harm in self.list_concerned_harms(table) if self.is_acceptable(harm)]
        return [effect for harm in harms for effect in harm.effects if not self._find_effect_cover(harm, effect)]

    def choose_offered_outcome(self, harm: Harm) -> str:
        """Return the outcome for a harm's table; "" unless its cause is in the code or the file tries to accept it."""
        if not (harm.task and self.is_acceptable(harm)):
            return ""
        if tables := self._list_adding_tables(harm):
            return tables[0].outcome
        return harm.finding.outcome if harm.is_in_code else ""

    def make_offers(self, harms: Sequence[Harm], verdicts: Sequence[RiskVerdict]) -> list[Offer]:
        """Return the narrowest tables that together accept a finding."""
        groups = defaultdict(list)
        for harm in harms:
            if (outcome := self.choose_offered_outcome(harm)) and not verdicts[0].diagnosis.cause.is_observed:
                groups[harm.task, outcome, harm.is_error].append(harm)
        return [self._make_offer(group) for group in groups.values()]

    def _make_offer(self, harms: Sequence[Harm]) -> Offer:
        """Return the narrowest table that covers some harms, which have one task and one offered outcome."""
        first = harms[0]
        gaps = self._choose_gaps(harms)
        before = () if first.is_error else gaps
        errors = gaps if first.is_error else ()
        table = Acceptance(first.task, self.choose_offered_outcome(first), reason="", before=before, errors=errors)
        written_tables = [] if gaps else self._list_adding_tables(first)
        written_items = Counter(item for written in written_tables for item in written.effects)
        wanted = {name_effect(effect.kind, effect.target) for harm in harms for effect in harm.effects}

        needed = self._count_needed_items((*written_tables, table))
        items = Counter(_shorten(item) for item in (needed - written_items).elements())
        items["mail"] -= written_items["mail"]
        effects = sorted(item for item in items.elements() if item in wanted)
        return Offer(
            table.task,
            table.outcome,
            tuple(effects),
            before,
            _list_changes(harms),
            is_correction=bool(written_tables),
            errors=errors,
        )

    def _choose_gaps(self, harms: Sequence[Harm]) -> tuple[str, ...]:
        """Return the `before` or the `errors` of a new table."""
        # The two copies of a task race, so the next proof may show their repeat at another publication.
        any_target = {EffectKind.PUBLISH} if any(harm.is_published_twice for harm in harms) else set()
        effects = [harm.gap for harm in harms if harm.gap]
        gaps = [name_effect(effect.kind, "" if effect.kind in any_target else effect.target) for effect in effects]
        if len(gaps) == len(harms):
            return tuple(dict.fromkeys(gaps))
        # Without `before`, `lost` would also accept an early acknowledgement.
        is_lost_by_code = all(harm.is_in_code and harm.finding.outcome == Outcome.LOST.value for harm in harms)
        # And `http` in an existing table would move on to the call that the new table leaves over.
        kinds = {effect.kind.value for harm in harms for effect in harm.effects} - {EffectKind.MAIL.value}
        written_tables = self._list_adding_tables(harms[0]) if harms[0].is_repeat else []
        frees_a_kind = any(kinds.intersection(table.effects) for table in written_tables)
        has_other_changes = any(table.changes for table in written_tables)
        return (ANY_CRASH,) if is_lost_by_code or frees_a_kind or has_other_changes else ()

    def _list_adding_tables(self, harm: Harm) -> list[Acceptance]:
        return [table for table in self._tables if not table.gaps and concerns(table, harm)]

    def _find_effect_cover(self, harm: Harm, effect: EffectDifference) -> list[Acceptance]:
        groups = [[table] for table in self._tables if table.gaps and concerns(table, harm)]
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
        return [table for table in tables if not table.effects and self._count_needed_items((table,)).total() == 1]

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
    """Return whether a table names a harm's task, its outcome and its crash or error."""
    if bool(table.errors) != harm.is_error:
        return False
    has_outcome = table.outcome == harm.finding.outcome or (table.outcome == Outcome.LOST.value and harm.is_dropped)
    if not (harm.is_crash_outcome and table.task == harm.task and has_outcome):
        return False
    if not table.gaps or ANY_CRASH in table.gaps or harm.is_supplementary:
        return True
    return harm.gap is not None and is_listed(harm.gap.kind, harm.gap.target, table.gaps)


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
    return effect.deviation is Deviation.REPEATED or effect.kind is EffectKind.MAIL


def apply_acceptances(report: DiagnosisReport) -> DiagnosisReport:
    """Return the report without the findings that its `acceptances` cover."""
    if not report.acceptances:
        return report
    report = _choose_accepted_worst_cases(report)
    coverage = Coverage(report)
    harms_by_table = defaultdict(list)
    for harm in list_harms(report):
        for table in coverage.find_cover(harm):
            harms_by_table[table].append(harm)
    acceptances = [
        replace(
            table,
            count=_count_requests(harms_by_table[table]),
            causes=tuple(dict.fromkeys(harm.cause for harm in harms_by_table[table])),
            has_occurred=bool(coverage.list_concerned_harms(table)),
        )
        for table in report.acceptances
    ]
    rows = [_set_aside_in_row(row, list_row_harms(row, report.request_effects), coverage) for row in report.crashes]
    proofs = [_set_aside_under_load(proof, coverage) for proof in report.proofs]
    return replace(report, crashes=tuple(rows), proofs=tuple(proofs), acceptances=tuple(acceptances))


def _choose_accepted_worst_cases(report: DiagnosisReport) -> DiagnosisReport:
    """An undecided row needs no decision if the tables cover the harm that it may be."""
    coverage = Coverage(replace(report, crashes=tuple(row.worst_case or row for row in report.crashes)))

    def choose_row(row: CrashRow) -> CrashRow:
        if not row.worst_case:
            return row
        if harms := list_row_harms(row.worst_case, report.request_effects):
            is_covered = all(map(coverage.find_cover, harms))
        else:  # only a lease is in doubt, and the file accepts what it does after other errors
            is_covered = any(table.errors and table.task == row.point.task for table in report.acceptances)
        return row.worst_case if is_covered else row

    return replace(report, crashes=tuple(map(choose_row, report.crashes)))


def _count_requests(harms: Sequence[Harm]) -> int:
    crashes = {harm.trigger for harm in harms if harm.row}
    return len(crashes) + sum(harm.finding.count for harm in harms if not harm.row)


def _set_aside_in_row(row: CrashRow, harms: Sequence[Harm], coverage: Coverage) -> CrashRow:
    accepted = []
    documents = []
    for harm in harms:
        if cover := coverage.find_cover(harm):
            reasons = "; ".join(dict.fromkeys(table.reason for table in cover))
            accepted.append(harm)
            documents.append({**harm.to_document(row.effects), "reason": reasons})
    if not accepted:
        return row
    rest = [harm for harm in harms if harm not in accepted]
    rest += _list_hidden_doubts(row, harms, accepted)
    return replace(row, diagnoses=tuple(harm.to_document(row.effects) for harm in rest), accepted=tuple(documents))


def _set_aside_under_load(proof: Proof, coverage: Coverage) -> Proof:
    accepted = [harm.finding for harm in list_load_harms(proof) if coverage.find_cover(harm)]
    if not accepted:
        return proof
    rest = [finding for finding in proof.findings if finding not in accepted]
    return replace(proof, diagnoses=tuple(map(to_document, rest)))


def _list_hidden_doubts(row: CrashRow, harms: Sequence[Harm], accepted: Sequence[Harm]) -> list[Harm]:
    """Keep an accepted row undecided if it also has unexplained effects."""
    lost_tasks = {harm.task for harm in accepted if harm.is_loss}
    explained = {(effect.kind, effect.target) for harm in harms if harm.is_crash_outcome for effect in harm.effects}

    has_given_up = row.point.is_permanent or bool(row.error and row.error.failure)

    def is_open(effect: EffectDifference) -> bool:
        if has_given_up and effect.deviation in (Deviation.MISSING, Deviation.UNEXPECTED):
            return False  # work that gives up omits effects, and its handler may add some
        if effect.deviation.is_harm:
            return (effect.kind, effect.target) not in explained
        if effect.deviation is Deviation.ALTERED and not row.error:  # after a crash, it has its own finding
            return False
        return not row.is_counted and not (effect.deviation is Deviation.UNSEEN and effect.task in lost_tasks)

    unsure = {CrashOutcome.UNKNOWN}
    if not (row.is_counted or row.is_compared):
        unsure.add(CrashOutcome.RAN_TWICE)
    subjects = [f"{effect.kind} {effect.target}" for effect in row.effects if is_open(effect)]
    subjects += [task for task, outcome in row.others.items() if outcome in unsure]
    if not subjects or row.point.is_supplementary:
        return []
    evidence = Fact.of("beside_accepted", subjects=", ".join(dict.fromkeys(subjects)))
    doubts = [effect for effect in row.effects if effect.deviation in (Deviation.UNSEEN, Deviation.UNEXPECTED)]
    return [Harm.blame(HarmKind.UNDECIDED, row.point, UNDECIDED.blame(evidence), doubts)]
