"""Find the amounts that a total lacks when two runs share a batch, at once or one after the other's fault.

Every write happens as often as usual then, so only the numbers tell.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from celery_accounting.effects.record import OWN_VALUE, QUERIED, Action, Effect, EffectKind, RowChange
from celery_proof.proof.compare.changes import are_equal
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference
from celery_proof.proof.model.recording import OwnedEffect, Recording, Site


def find_overwritten_total(together: Analysis) -> EffectDifference | None:
    """Return the write by which one run undid the other's. Its value was computed from one read before the hold."""
    for _site, writes, usual in _list_writes_by_site(together):
        if not (writes and all(usual)):
            continue
        columns = tuple(_list_overwritten_columns(_list_updates(writes), list(map(_list_updates, usual))))
        if columns or _has_overwritten_key(writes, usual[-1]):
            return _describe_loss(together.point.task, writes, columns)
    return None


def _list_writes_by_site(analysis: Analysis) -> Iterator[tuple[Site, list[Effect], list[list[Effect]]]]:
    """Yield each usual site of the task that had the fault, with its effects now and in each baseline."""
    recording = Recording(analysis.effects)
    usual_effects = analysis.baselines[-1].effects if analysis.baselines else ()
    for site in dict.fromkeys(owned.site for owned in usual_effects if owned.owner == analysis.victim):
        yield site, recording.select_site(site), [baseline.select_site(site) for baseline in analysis.baselines]


def add_partial_totals(analysis: Analysis) -> Analysis:
    """A loop marks each row, and stores their sum at its end. After a fault, the next run adds only the other rows."""
    if analysis.missing or len(analysis.baselines) < 2:
        return analysis
    losses = []
    for site, writes, usual in _list_writes_by_site(analysis):
        if any(len(others) != len(writes) for others in usual) or any(write.unread for write in writes):
            continue
        irregular_columns = _list_irregular_columns(_list_updates(writes), list(map(_list_updates, usual)))
        columns = tuple(name for name in irregular_columns if not _ends_as_usual(name, analysis))
        if not (columns and _is_written_by_resumed_run(site, analysis)):
            continue
        loss = _describe_loss(analysis.point.task, writes, columns)
        if all(_may_be_made_up(name, analysis) for name in columns):
            loss = replace(loss, deviation=Deviation.UNSEEN, doubt=Doubt.SPLIT_TOTAL)
        losses.append(loss)
    lines = {loss.where for loss in losses}
    others = [difference for difference in analysis.differences if difference.where not in lines]
    return replace(analysis, differences=[*others, *losses])


def _ends_as_usual(name: str, analysis: Analysis) -> bool:
    """Return whether a total has the value that every baseline leaves, as when a handler adds 1 and the retry 1."""
    values = _list_final_values(name, analysis.effects)
    return all(_are_all_equal(values, _list_final_values(name, usual.effects)) for usual in analysis.baselines)


def _may_be_made_up(name: str, analysis: Analysis) -> bool:
    """Return whether a further write added to a total whose right value is unknown, since all requests share it."""
    first, *_others, last = analysis.baselines
    if _are_all_equal(_list_final_values(name, first.effects), _list_final_values(name, last.effects)):
        return False
    return len(_list_steps(name, analysis.effects)) > len(_list_steps(name, last.effects))


def _list_steps(name: str, effects: Sequence[OwnedEffect]) -> list[RowChange]:
    """Return the updates that changed a total, such as `letters.sent`, at any site."""
    table, _dot, column = name.rpartition(".")
    updates = _list_updates([effect for _owner, effect in effects])
    return [update for update in updates if update.table == table and column in (update.after or {})]


def _list_final_values(name: str, effects: Sequence[OwnedEffect]) -> list[Sequence[str]]:
    column = name.rpartition(".")[2]
    value_by_row = {update.row: (update.after or {})[column] for update in _list_steps(name, effects)}
    return list(value_by_row.values())


def _are_all_equal(values: Sequence[Sequence[str]], others: Sequence[Sequence[str]]) -> bool:
    return len(values) == len(others) and all(map(are_equal, values, others, strict=True))


def is_split_total(repeat: EffectDifference, analysis: Analysis) -> bool:
    """A tick skips an item that fails, and adds 10. The next one adds 25. Neither has added the usual 35 again."""
    if not repeat.changed or len(analysis.baselines) < 2:
        return False
    updates = _list_updates(analysis.list_effects_of(repeat))
    sites = {effect.site for effect in analysis.list_effects_of(repeat)}
    usual = [
        _list_updates([effect for _owner, effect in baseline.effects if effect.site in sites])
        for baseline in analysis.baselines
    ]
    if not set(repeat.changed) <= set(_list_irregular_columns(updates, usual)):
        return False
    return not any(_count_amounts(updates, name) & _count_amounts(usual[-1], name) for name in repeat.changed)


def _is_written_by_resumed_run(site: Site, analysis: Analysis) -> bool:
    """Return whether a site's last run skipped usual work. A total that is computed anew may differ in any request."""
    operations = analysis.evidence.observation.operations if analysis.evidence.observation else ()
    calls_by_run: dict[str, Counter[str]] = defaultdict(Counter)
    for operation in operations:
        if operation.has_ended and operation.name == site.owner:
            calls_by_run[operation.run].update(effect.site for effect in operation.effects)
    writers = [calls for calls in calls_by_run.values() if calls[site.call]]
    usual = Counter(effect.site for effect in analysis.usual_own_effects)
    return len(calls_by_run) > 1 and bool(writers) and all(usual - calls for calls in writers)


def _describe_loss(task: str, writes: Sequence[Effect], columns: tuple[str, ...]) -> EffectDifference:
    write = writes[-1]
    return EffectDifference(
        Deviation.MISSING,
        task,
        write.kind,
        write.target,
        write.where,
        count=len(writes) - 1,
        expected=len(writes),
        changed=columns,
        own_line=write.own_line,
    )


def _list_updates(writes: Sequence[Effect]) -> list[RowChange]:
    changes = [change for write in writes for change in write.changes or ()]
    return [change for change in changes if change.before is not None and change.after is not None]


def _list_irregular_columns(updates: Sequence[RowChange], usual: Sequence[Sequence[RowChange]]) -> Iterator[str]:
    """Yield each total that every normal request changes by the same amounts, and that got other amounts this time."""
    for name in sorted({f"{update.table}.{column}" for update in usual[-1] for column in update.steps}):
        amounts, *usual_amounts = [_count_amounts(changes, name) for changes in (updates, *usual)]
        is_regular = all(other == usual_amounts[0] for other in usual_amounts)
        are_known = (amounts + usual_amounts[0]).keys().isdisjoint((OWN_VALUE, QUERIED))
        if is_regular and are_known and amounts != usual_amounts[0]:
            yield name


def _count_amounts(updates: Sequence[RowChange], name: str) -> Counter[str]:
    table, _dot, column = name.rpartition(".")
    changes = [update for update in updates if update.table == table and column in update.steps]
    return Counter(change.amounts.get(column, change.steps[column]) for change in changes)


def _list_overwritten_columns(updates: Sequence[RowChange], usual: Sequence[Sequence[RowChange]]) -> Iterator[str]:
    if len(updates) == len(usual[-1]):
        yield from (name for name in _list_irregular_columns(updates, usual) if _is_accumulated(usual[-1], name))


def _is_accumulated(updates: Sequence[RowChange], name: str) -> bool:
    """Return whether the code itself computes a cell several times, and leaves it changed, unlike progress."""
    table, _dot, column = name.rpartition(".")
    changes = [update for update in updates if update.table == table and column in update.steps]
    if any(change.steps[column] == OWN_VALUE for change in changes):
        return False
    row, turns = Counter(change.row for change in changes).most_common(1)[0]
    own = [change for change in changes if change.row == row]
    return turns > 1 and (own[0].before or {}).get(column) != (own[-1].after or {}).get(column)


def _has_overwritten_key(writes: Sequence[Effect], usual: Sequence[Effect]) -> bool:
    """Return whether a number in Redis was stored twice, although a normal request stores another one each time."""

    def has_equal_numbers(effects: Sequence[Effect]) -> bool:
        return len({(effect.item, *effect.counts_from) for effect in effects if effect.counts_from}) < len(effects)

    are_numbers = all(write.kind is EffectKind.REDIS and write.action is Action.SET for write in writes)
    return are_numbers and len(writes) == len(usual) and has_equal_numbers(writes) and not has_equal_numbers(usual)
