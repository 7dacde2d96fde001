"""Judge a task that ends before its view's next write. The data must end as it does when the view writes first.

A *cell* is a column of a row, the presence of a row, a key or a field in Redis, or a file.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple, cast

from celery_accounting.effects.digests import NULL, Likeness, compare_values
from celery_accounting.effects.record import OWN_VALUE, QUERIED, Action, Effect, EffectKind, RowChange
from celery_proof.proof.compare.claims import Place, Write, is_deletion, name_key, name_stores
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.compare.row_history import Value
from celery_proof.proof.judge.excuses import find_bookkeeping_rule
from celery_proof.proof.judge.model import Analysis, TrialVerdict
from celery_proof.proof.model.evidence import Observation, Overlap
from celery_proof.proof.model.harm import Harm, HarmKind, describe_differences
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import Deviation, EffectDifference, NextEffect
from celery_proof.proof.model.recording import WEB, OwnedEffect, Owner
from celery_proof.proof.model.row import ExcusedEffect, SecondRun
from comun.i18n.language import _
from experimento.causes import overlaps

_PRESENT = ("present",)
_ABSENT = ("absent",)
_WHOLE_KEY_COMMANDS = ("SET", "SETEX", "PSETEX", "GETSET", "DEL", "UNLINK", "GETDEL")


class _CellWrite(NamedTuple):
    """A new value in one cell."""

    owner: Owner
    effect: Effect
    name: str  # the same in every request: `jobs.state`, or a masked key or file
    value: Value

    def differs_from(self, other: _CellWrite) -> bool:
        """A stale `updated_at` in place of the present time loses nothing. An empty `finished_at` does."""
        if not self.value and self.effect.kind is EffectKind.SQL:
            return NULL in other.value
        return compare_values(self.value, other.value) is Likeness.DIFFERENT


class _Ending(NamedTuple):
    """The last writes of one cell."""

    by_task: _CellWrite | None  # of the task that the view is held for
    by_held_write: _CellWrite | None
    last: _CellWrite


def compare_orders(analysis: Analysis, request: ObservedRequest) -> Analysis:
    """Keep the task's writes that last if the view goes first, and that are not there if the task does."""
    point = analysis.point
    view_first = ObservedRequest(request.usual, cast("Overlap", analysis.evidence.overlap).sequence)
    names_by_result: dict[EffectDifference, list[str]] = defaultdict(list)
    excused = []
    for result, is_wiped in _list_lost_results(view_first, request, analysis):
        effect = result.effect
        rule = None if effect.kind is EffectKind.SQL else find_bookkeeping_rule(Write(effect), analysis)
        if rule:
            excused.append(ExcusedEffect(rule.code, effect.kind, effect.target, effect.where, effect.own_line))
            continue
        missing = EffectDifference(
            Deviation.MISSING,
            point.rival_task,
            effect.kind,
            effect.target,
            effect.where,
            expected=1,
            caller=request.usual.reference.find_caller(effect),
            own_line=effect.own_line,
            is_wiped=is_wiped,
        )
        names_by_result[missing] += [result.name] if is_wiped and effect.kind is EffectKind.SQL else []
    differences = [replace(missing, changed=tuple(sorted(set(names)))) for missing, names in names_by_result.items()]
    return replace(analysis, differences=differences, excused=excused)


def decide(analysis: Analysis) -> TrialVerdict:
    """Return the loss of a task's result. Only a wiped one is certain if the hold may have stopped the task."""
    evidence = analysis.evidence
    has_task_ended = cast("Overlap", evidence.overlap).second_run is SecondRun.ENDED
    losses = [effect for effect in analysis.missing if effect.is_wiped or has_task_ended]
    if losses:
        case = overlaps.LATE_WRITE.blame(*describe_differences(losses))
        harm = Harm.blame(HarmKind.LOST, analysis.point, case, losses, Mechanism.LATE_WRITE)
        return TrialVerdict(HarmKind.LOST, [harm], losses, is_counted=True)
    if evidence.failure or not has_task_ended:
        return TrialVerdict(HarmKind.UNDECIDED, why=explain_missing_result(evidence.overlap, evidence.failure))
    if _has_unknown_cells(analysis):
        return TrialVerdict(
            HarmKind.UNDECIDED, why=_("no se ve si la vista escribe en la misma fila o clave que la tarea")
        )
    return TrialVerdict(HarmKind.NONE, is_counted=True)


def explain_missing_result(overlap: Overlap | None, error: str) -> str:
    """Say why a held view gave no result: its task did not end meanwhile, or else the request ended with an `error`."""
    if overlap and overlap.second_run is not SecondRun.ENDED:
        return _("la tarea no terminó con la vista detenida; quizá espera un bloqueo o una transacción de esta")
    return _("con la vista detenida, la petición falló con {error}", error=error)


def _list_lost_results(
    view_first: ObservedRequest, task_first: ObservedRequest, analysis: Analysis
) -> Iterator[tuple[_CellWrite, bool]]:
    """Yield each write of the task whose cell ends with the view's value, and whether the view wiped it.

    The task stores `done`, and the view then stores `queued`. Or the task stores nothing, since it finds no `queued`.
    """
    usual_endings = [ending for ending in _list_endings(view_first, analysis) if ending.last.owner is not WEB]
    lasting_names = {ending.by_task.name for ending in usual_endings if ending.by_task}
    replacements = {
        ending.by_task.name: ending.by_task
        for ending in usual_endings
        if ending.by_task and ending.by_held_write and ending.by_task.differs_from(ending.by_held_write)
    }
    endings = _list_endings(task_first, analysis)
    written_names = {ending.by_task.name for ending in endings if ending.by_task}
    for result, held_write, last in endings:
        if not held_write or last.owner is not WEB:
            continue
        if result and result.name in lasting_names and result.differs_from(last):
            yield result, True
        elif last.name in replacements and last.name not in written_names:
            yield replacements[last.name], False


def _list_endings(request: ObservedRequest, analysis: Analysis) -> list[_Ending]:
    """Return how each cell that a request wrote ends. A column of a row that it removed has no ending."""
    held_effects = _list_held_effects(request.observation, analysis)
    histories = defaultdict(list)
    for owned in request.recording.effects:
        for place, write in _list_cell_writes(owned):
            histories[place].append(write)
    removed = {place.record for place, writes in histories.items() if writes[-1].value == _ABSENT}
    endings = []
    for place, writes in histories.items():
        if place.column and place.record in removed:
            continue
        by_task = next((write for write in reversed(writes) if write.owner == analysis.point.rival_task), None)
        by_held_write = next((write for write in reversed(writes) if write.effect in held_effects), None)
        endings.append(_Ending(by_task, by_held_write, writes[-1]))
    return endings


def _list_held_effects(observation: Observation, analysis: Analysis) -> Sequence[Effect]:
    """Return the effects of the operation before which the view waited. A later one may have read the task's result."""
    site = cast("NextEffect", analysis.point.effect).site
    starts = [record for record in observation.operations if not (record.has_ended or record.task)]
    at_site = {(start.process, start.number) for start in starts if start.effects[0].site == site}
    for record in observation.operations[observation.operations_before_fault :]:
        if record.has_ended and (record.process, record.number) in at_site:
            return record.effects
    return ()


def _list_cell_writes(owned: OwnedEffect) -> Iterator[tuple[Place, _CellWrite]]:
    """Yield the value that an effect leaves in each cell. The content of a file is known only by its writer."""
    owner, effect = owned
    if effect.action is Action.CACHE:
        return
    for row in effect.changes or ():
        for column, value in _list_row_values(row, owner):
            name = f"{row.table}.{column}" if column else row.table
            yield Place(row.row, column), _CellWrite(owner, effect, name, value)
    if effect.kind is EffectKind.FILE:
        content = _ABSENT if is_deletion(effect) else (str(owner),)
        yield Place(effect.item), _CellWrite(owner, effect, effect.target, content)
    elif effect.kind is EffectKind.REDIS and effect.action in (Action.SET, Action.REMOVE):
        digests = [digest for value in effect.values.values() for digest in value]
        cells = {effect.item: _ABSENT if is_deletion(effect) else digests, **effect.values}
        for cell, value in cells.items():
            yield Place(cell), _CellWrite(owner, effect, name_key(effect), value)


def _list_row_values(row: RowChange, owner: Owner) -> Iterator[tuple[str, Value]]:
    """Yield the columns that a statement set, with their values. The column "" is the presence of the row."""
    if row.after is None:
        yield "", _ABSENT
        return
    is_new = row.before is None
    if is_new:
        yield "", _PRESENT
    for column, value in row.after.items():
        is_left_empty = is_new and owner is not WEB and NULL in value
        keeps_result = owner is WEB and row.steps.get(column) in (OWN_VALUE, QUERIED)  # as `n = n + 1` does
        if not (is_left_empty or keeps_result):
            yield column, value


def _has_unknown_cells(analysis: Analysis) -> bool:
    """Return whether the view and the task write one table or masked key, and the records cannot show which cells.

    The agent could not read the rows. Or the view deletes `job:*`, and the task has set a field of some `job:*`.
    """
    held_effects = _list_held_effects(cast("Observation", analysis.evidence.observation), analysis)
    results = [effect for owner, effect in analysis.effects if owner == analysis.point.rival_task]

    def is_unknown(held: Effect, result: Effect) -> bool:
        if held.kind is EffectKind.SQL:
            return any(effect.changes is None or effect.target in effect.unread for effect in (held, result))
        if held.kind is not EffectKind.REDIS:
            return False
        is_script = Action.UNSURE in (held.action, result.action)
        return is_script or (_replaces_key(held) and not _replaces_key(result) and "EXPIRE" not in result.target)

    pairs = [(held, result) for held in held_effects for result in results]
    return any(is_unknown(held, result) for held, result in pairs if name_stores([held]) & name_stores([result]))


def _replaces_key(effect: Effect) -> bool:
    return effect.target.partition(" ")[0] in _WHOLE_KEY_COMMANDS
