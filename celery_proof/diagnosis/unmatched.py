"""Find the entries of an experiment file that match nothing, and the nearest thing that each could have meant."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from difflib import get_close_matches

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis.acceptance import Coverage, is_listed, name_kind
from celery_proof.diagnosis.harms import list_harms
from celery_proof.diagnosis.model import Acceptance, DiagnosisReport
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.harm import Harm
from celery_proof.proof.model.points import EffectDifference, name_effect
from comun.i18n.language import N_
from experimento.account.outcomes import Outcome
from experimento.causes.model import Fact
from experimento.journal.effects import EffectTail
from experimento.system.file.accept_table import ANY_CRASH
from experimento.system.reading import System

SENTENCES = {
    "unmatched": N_("En {key}, `{entry}` no coincide con nada."),
    "unmatched_near": N_("En {key}, `{entry}` no coincide con nada. Lo más parecido es `{nearest}`."),
    "incomplete": N_("{key} no cubre su resultado, porque en `{list}` falta: {names}."),
    "ambiguous": N_(
        "En {key}, `{entry}` vale por una sola línea de código, y el daño afecta a varias: {effects}. Corrija las "
        "líneas nuevas, acéptelas con `accept`, o escriba cada efecto con su destino, una vez por cada línea."
    ),
}
_MIN_SIMILARITY = 0.3  # from 0 to 1; a more distant name would mislead
_Effects = Collection[tuple[EffectKind, str]]  # each with its target


class SeenEffects:
    """Collects every effect that the application records from now on, also those that the file ignores."""

    def __init__(self, system: System) -> None:
        self._tail = EffectTail(system.journals, is_whole=True)
        self._effects: set[tuple[EffectKind, str]] = set()

    def read(self) -> _Effects:
        for entry in self._tail.read():
            for effect in entry.operation.effects:
                if entry.operation.is_query or (effect.is_read and not effect.target):  # or a mail's connection
                    continue
                tables = [change.table for change in effect.changes or ()]
                self._effects.update((effect.kind, target) for target in (effect.target, *tables, *effect.unread))
        return self._effects


def check_task_names(system: System, tasks: Collection[str]) -> Iterator[Fact]:
    """Yield a fact for each ignored or accepted task that is not among the application's `tasks`."""
    app = system.tables.app
    lists = {"ignore": app.ignore, "long_tasks": app.long_tasks, "brief_tasks": app.brief_tasks} if app else {}
    for key, names in lists.items():
        yield from (_describe(f"`[app] {key}`", name, tasks) for name in names if name not in tasks)
    owners = {*tasks, *(process.name for process in system.tables.process)}
    for name in dict.fromkeys(name for table in system.tables.accept for name in (table.task, *table.tasks) if name):
        if name not in owners:
            yield _describe("`[[accept]] task`", name, owners)


def check_effect_names(system: System, report: DiagnosisReport, seen: _Effects) -> Iterator[Fact]:
    """Yield a fact for each entry that matches none of a proof's effects or harms."""
    app = system.tables.app
    if app and report.request_effects:
        yield from _check_items("`[app] ignore_effects`", app.ignore_effects, seen)
        tables = {name_effect(kind, target) for kind, target in seen if kind == EffectKind.SQL}
        columns = {name for name, way in app.treat_as.items() if way == "work" and name.rpartition(".")[0] in tables}
        effects = [name for name in app.treat_as if name not in columns]  # `check_column_names` has the others
        yield from _check_items("`[app] treat_as`", effects, seen)
    ignored = app.ignore_effects if app else ()  # such an entry matches no harm, and is no typo
    coverage = Coverage(report)
    for table in report.acceptances:
        if table.is_known and not table.risk:
            facts = _check_table(table, report, coverage, seen)
            yield from (fact for fact in facts if fact.values.get("entry") not in ignored)


def check_column_names(usual: UsualRequest) -> Iterator[Fact]:
    """Yield a fact for each entry of `treat_as` that names one of the request's tables, but none of its columns."""
    columns = {name_effect(EffectKind.SQL, f"{table}.{column}") for table, column in usual.collect_column_values()}
    tables = {name.rpartition(".")[0] for name in columns}
    for name, treatment in usual.declared.treatments.items():
        if treatment == "work" and name not in columns and name.rpartition(".")[0] in tables:
            yield _describe("`[app] treat_as`", name, columns)


def _check_table(table: Acceptance, report: DiagnosisReport, coverage: Coverage, seen: _Effects) -> Iterator[Fact]:
    """Unless all its faults were made, report only the effects that the request does not have at all."""
    key = f"`[[accept]]` ({table.task}, {table.kind or table.outcome})"
    is_whole = report.has_tried_all(table)
    harms = coverage.list_concerned_harms(table)
    gaps = [item for item in table.gaps if item != ANY_CRASH]
    if is_whole and not harms and not table.risks:
        same_kind = [harm for harm in list_harms(report) if table.matches_fault(harm)]
        open_harms = [harm for harm in same_kind if table.is_exact or coverage.is_acceptable(harm)]
        entry = ", ".join(filter(None, [table.task, table.kind or table.outcome, table.severity, *gaps]))
        yield _describe("`[[accept]]`", entry, {_name_harm(harm, table, with_gap=bool(gaps)) for harm in open_harms})
    elif is_whole and report.request_effects:
        harmed = {(effect.kind, effect.target) for harm in harms for effect in harm.effects}
        yield from _check_items(key, table.effects, harmed)
        yield from _check_items(key, gaps, seen)
    elif report.request_effects:
        yield from _check_items(key, [*table.effects, *gaps], seen)
    yield from _explain_uncovered(key, table, coverage.list_uncovered_effects(table))


def _explain_uncovered(key: str, table: Acceptance, uncovered: Sequence[EffectDifference]) -> Iterator[Fact]:
    """Say why a table does not cover what it seems to name."""
    for item in dict.fromkeys(table.effects):
        effects = [effect for effect in uncovered if is_listed(effect.kind, effect.target, [item])]
        other_changes = {name for effect in effects for name in effect.changed} - set(table.changes)
        if table.changes and other_changes:
            yield Fact.of("incomplete", key=key, list="changes", names=_quote(other_changes))
        elif effects:
            yield Fact.of("ambiguous", key=key, entry=item, effects=_quote_effects(effects))
    unlisted = [effect for effect in uncovered if not is_listed(effect.kind, effect.target, table.effects)]
    is_narrow_by_choice = bool(table.count) and (table.is_exact or bool(table.gaps))
    # A repeat can be accepted one effect at a time.
    if unlisted and table.outcome != Outcome.EFFECT_TWICE.value and not is_narrow_by_choice:
        yield Fact.of("incomplete", key=key, list="effects", names=_quote_effects(unlisted))


def _quote_effects(effects: Iterable[EffectDifference]) -> str:
    return _quote({name_effect(effect.kind, effect.target) for effect in effects})


def _quote(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in sorted(names))


def _name_harm(harm: Harm, table: Acceptance, *, with_gap: bool) -> str:
    """Name a harm by the keys that a table has."""
    kind = name_kind(harm) if table.kind else harm.finding.outcome
    severities = [harm.severity.value] if table.severity else []
    gaps = [name_effect(harm.gap.kind, harm.gap.target)] if with_gap and harm.gap else []
    return ", ".join([harm.task, kind, *severities, *gaps])


def _check_items(key: str, items: Iterable[str], effects: _Effects) -> Iterator[Fact]:
    for item in dict.fromkeys(items):
        if not any(is_listed(kind, target, [item]) for kind, target in effects):
            same_kind = [(kind, target) for kind, target in effects if kind == item.split()[0]]
            yield _describe(key, item, {name_effect(kind, target) for kind, target in same_kind or effects})


def _describe(key: str, entry: str, candidates: Collection[str]) -> Fact:
    """Prefer a candidate that ends as the entry does: `shop.tasks.confirm` for `confirm`."""
    ending = entry.rpartition(" ")[2]
    longer_names = [name for name in candidates if name.endswith((f".{ending}", f"_{ending}"))]
    nearest = get_close_matches(entry, longer_names or candidates, n=1, cutoff=0 if longer_names else _MIN_SIMILARITY)
    if not nearest:
        return Fact.of("unmatched", key=key, entry=entry)
    return Fact.of("unmatched_near", key=key, entry=entry, nearest=nearest[0])
