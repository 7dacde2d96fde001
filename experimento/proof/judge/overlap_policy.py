"""Judge two runs at once. They may do what one run does, or what two do in sequence, and nothing else."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import cast

from celery_accounting.effects.digests import Likeness, compare_values
from celery_accounting.effects.record import OWN_VALUE, QUERIED, Action, Effect, EffectKind, Operation, RowChange
from comun.i18n.language import _
from experimento.causes import overlaps
from experimento.causes.model import UNDECIDED
from experimento.proof.compare.claims import Claims
from experimento.proof.compare.request import ObservedRequest
from experimento.proof.compare.row_history import Value
from experimento.proof.judge.model import Analysis, Verdict
from experimento.proof.judge.totals import find_overwritten_total
from experimento.proof.model.evidence import Evidence, Observation, Overlap
from experimento.proof.model.harm import Harm, HarmKind, describe_differences
from experimento.proof.model.mechanism import Mechanism
from experimento.proof.model.points import Deviation, Doubt, EffectDifference
from experimento.proof.model.recording import list_effects
from experimento.proof.model.row import OverlapResult, SecondRun


def compare_with_sequence(analysis: Analysis, request: ObservedRequest) -> Analysis:
    """Keep the differences from one run that two runs in sequence do not have."""
    overlap = cast("Overlap", analysis.evidence.overlap)
    usual = request.usual
    if overlap.one_run:  # the baselines have two copies, which may have raced
        usual = replace(usual, baselines=[replace(usual.last, observation=overlap.one_run)])
        analysis = replace(analysis, baselines=usual.reference.recordings)

    def compare(observation: Observation) -> Analysis:
        observed = ObservedRequest(usual, observation)
        differences = observed.compare(analysis.evidence.crash, excused=analysis.excused_names)
        return replace(analysis, effects=observed.recording.effects, differences=differences)

    operations = _order_commits(request.observation.operations, overlap.operations_before_release)
    together = compare(replace(request.observation, operations=list(_refresh_rows(operations))))
    sequence = compare(overlap.sequence)
    races = [difference for difference in together.differences if _needs_overlap(difference, together, sequence)]
    # Two batches in sequence send more than one batch does, yet nothing twice.
    surpluses = map(sequence.list_effects_of, sequence.select(Deviation.REPEATED))
    races = races or list(_list_lost_updates(together, sequence))
    if not any(race.deviation.is_harm for race in races) and (total := find_overwritten_total(together)):
        races = [total, *(doubt for doubt in races if doubt.where != total.where)]
    return replace(
        together,
        differences=races or _list_shared_blind_spots(together, usual.last.observation),
        repeats_in_sequence=any(map(_has_copies, surpluses)),
    )


def decide(analysis: Analysis) -> Verdict:
    """Return the harms of an overlap. It is undecided if the hold itself may have caused them, or hidden them."""
    overlap = cast("Overlap", analysis.evidence.overlap)
    failure = analysis.evidence.failure
    novelties = [effect for effect in analysis.differences if _is_new_line(effect, analysis)]
    effects = [effect for effect in analysis.differences if effect not in novelties]
    if not failure:  # otherwise they are the work of its handlers
        effects += [replace(effect, deviation=Deviation.UNEXPECTED, doubt=Doubt.OVERLAP) for effect in novelties]
    if overlap.limit and (effects or failure):
        why = _("la pausa pudo agotar {limit}. Alárguelo en el entorno de pruebas", limit=overlap.limit)
        return Verdict(HarmKind.UNDECIDED, why=why)
    harms = list(_list_harms(analysis, effects))
    if overlap.second_run is SecondRun.CUT_SHORT and not harms:
        why = _("una caducidad o un límite de tiempo no dejó esperar a la segunda ejecución. Alárguelo para la prueba")
        return Verdict(HarmKind.UNDECIDED, why=why)
    has_only_doubts = bool(effects) and not any(effect.deviation.is_harm for effect in effects)
    if has_only_doubts and analysis.point.may_stay_undecided:
        return Verdict(HarmKind.UNDECIDED, effects=effects)
    harmless = HarmKind.FAILED_VISIBLY if failure else HarmKind.NONE
    return Verdict(
        harms[0].kind if harms else harmless,
        harms,
        effects,
        is_counted=all(effect.deviation.is_harm for effect in effects),
        repeats_in_sequence=analysis.repeats_in_sequence,
    )


def summarize_overlap(verdict: Verdict, evidence: Evidence) -> OverlapResult | None:
    """Return what a row says about its two runs; None for any other trial."""
    overlap = evidence.overlap
    if overlap is None:
        return None
    claims = Claims(list_effects(overlap.sequence.operations))
    marks = [key for key in claims.standing_keys if key.action is not Action.CACHE]
    expiry = max((key.expiry for key in (*claims.lock_operations, *marks)), default=0.0)
    brief_expiry = expiry if expiry <= evidence.point.interval else 0.0
    return OverlapResult(
        overlap.second_run,
        evidence.failure,
        verdict.repeats_in_sequence,
        brief_expiry,
        overlap.guard,
        overlap.foreign_release,
    )


def _is_new_line(difference: EffectDifference, analysis: Analysis) -> bool:
    """A row that says "skipped" is no repeat of the row that says "started", although they share a table."""
    if difference.deviation is Deviation.REPEATED and difference.kind.is_store and not analysis.evidence.failure:
        return bool(analysis.list_effects_of(difference)) and not analysis.list_usual_effects_of(difference)
    return difference.deviation is Deviation.UNEXPECTED


def _list_harms(analysis: Analysis, effects: Sequence[EffectDifference]) -> Iterator[Harm]:
    """Yield the harms, or else one doubt. Each is of the task that was held, whichever task has the effect."""
    point = analysis.point
    for kind, deviation in ((HarmKind.LOST, Deviation.MISSING), (HarmKind.REPEATED, Deviation.REPEATED)):
        if group := [effect for effect in effects if effect.deviation is deviation]:
            case = overlaps.RACE.blame(*describe_differences(group))
            harm = Harm.blame(kind, point, case, mechanism=_explain_race(analysis, group))
            yield replace(harm, effects=tuple(group))
    if effects and not any(effect.deviation.is_harm for effect in effects):
        remedy = overlaps.JUDGE_NEW_EFFECT if all(effect.doubt is Doubt.OVERLAP for effect in effects) else None
        if not all(effect.kind.is_seen for effect in effects):
            remedy = overlaps.CHECK_UNSEEN_DATA
        case = UNDECIDED.blame(*describe_differences(effects), remedy=remedy)
        yield Harm.blame(HarmKind.UNDECIDED, point, case, effects)


def _explain_race(analysis: Analysis, effects: Sequence[EffectDifference]) -> Mechanism:
    overlap = cast("Overlap", analysis.evidence.overlap)
    if overlap.foreign_release:
        return Mechanism.FOREIGN_RELEASE
    if all(effect.deviation is Deviation.MISSING and effect.count and effect.kind.is_store for effect in effects):
        return Mechanism.LOST_UPDATE
    if all(effect.deviation is Deviation.REPEATED and analysis.is_payment(effect) for effect in effects):
        return Mechanism.CALL_IN_DOUBT  # a claim would lose the payment in a crash
    if overlap.guard:
        return Mechanism.RACY_LOCK
    only_adds_rows = all(effect.changed == (effect.target,) for effect in effects)
    has_one_effect = len({effect.target for effect in analysis.own_effects}) == 1
    return Mechanism.REPEATED_ROW if only_adds_rows and has_one_effect else Mechanism.UNLOCKED_CHECK


def _needs_overlap(difference: EffectDifference, together: Analysis, sequence: Analysis) -> bool:
    effects = together.list_effects_of(difference)
    if effects and all(effect.action is Action.CACHE for effect in effects):
        return False
    twins = _list_twins(difference, sequence)
    if not twins or not set(difference.changed) <= {name for twin in twins for name in twin.changed}:
        return True
    in_sequence = sequence.list_effects_of(difference)
    if difference.deviation is Deviation.MISSING:
        return len(effects) < len(in_sequence)
    # A tick takes ten rows at a time. Two in sequence send twenty mails, and two at once send ten mails twice.
    if (
        difference.kind.is_seen
        and _has_copies(effects)
        and not _has_copies(in_sequence)
        and not difference.kind.is_store
    ):
        return True
    is_in_every_run = len(in_sequence) >= 2 * len(sequence.list_usual_effects_of(difference))
    return len(effects) > len(in_sequence) and not is_in_every_run


def _list_shared_blind_spots(together: Analysis, one_run: Observation) -> list[EffectDifference]:
    """Two runs use psycopg directly. They do so in sequence too, but nothing shows that they leave the same data."""

    def count_runs(unseen: EffectDifference, observation: Observation) -> int:
        own = [record for record in observation.operations if record.name == unseen.task]
        return len({record.run for record in own for effect in record.effects if effect.target == unseen.target})

    blind_spots = [difference for difference in together.differences if not difference.kind.is_seen]
    two_runs = cast("Observation", together.evidence.observation)
    return [unseen for unseen in blind_spots if count_runs(unseen, two_runs) > count_runs(unseen, one_run)]


def _list_lost_updates(together: Analysis, sequence: Analysis) -> Iterator[EffectDifference]:
    """Each run reads a counter, and stores one more. In sequence it grows by two, and at once by only one."""
    for repeat in sequence.select(Deviation.REPEATED):
        writes = together.list_effects_of(repeat)
        in_sequence = sequence.list_effects_of(repeat)
        have_both_written = len(writes) == len(in_sequence) and _has_copies(in_sequence)
        is_overwrite = repeat.kind.is_store and all(write.action is Action.SET for write in writes)
        twins = _list_twins(repeat, together)
        lost_columns = set(repeat.changed).difference(*(twin.changed for twin in twins))
        if have_both_written and is_overwrite and (lost_columns or not twins):
            changed = tuple(sorted(lost_columns))
            yield replace(
                repeat, deviation=Deviation.MISSING, count=repeat.expected, expected=repeat.count, changed=changed
            )


def _list_twins(difference: EffectDifference, analysis: Analysis) -> list[EffectDifference]:
    """Return the same line's differences in another request. A doubt there stands for anything but a loss."""

    def locate(effect: EffectDifference) -> tuple[object, ...]:
        return effect.task, effect.kind, effect.where, effect.caller, effect.deviation is Deviation.MISSING

    return [other for other in analysis.differences if locate(other) == locate(difference)]


def _has_copies(effects: Sequence[Effect]) -> bool:
    return len({effect.item for effect in effects}) < len(effects)


def _order_commits(operations: Sequence[Operation], released_at: int) -> list[Operation]:
    """Put the first commit after the hold before the write that waited for it, which may be recorded sooner."""
    ordered = list(operations)
    starts: dict[tuple[str, int], int] = {}
    for position, operation in enumerate(operations[released_at:], start=released_at):
        key = (operation.process, operation.number)
        if key in starts:
            ordered.insert(starts[key] + 1, ordered.pop(position))
            break
        if not (starts or operation.has_ended) and operation.effects[0].kind is EffectKind.SQL:
            starts[key] = position
    return ordered


def _refresh_rows(operations: Sequence[Operation]) -> Iterator[Operation]:
    """The agent reads a row before a write that may then wait for a lock. Give it the row that it really found."""
    rows: dict[str, tuple[str, Mapping[str, Value]]] = {}  # the run that last wrote each, and the values that it left

    def refresh(change: RowChange, effect: Effect, run: str) -> RowChange:
        writer, values = rows.pop(change.row, (run, {}))
        if writer != run:
            change = _rebase_change(change, effect, values)
        if change.after is not None:
            rows[change.row] = (run, {**(change.before or {}), **change.after})
        return change

    for operation in operations:
        effects = []
        for effect in operation.effects:
            if operation.has_ended and effect.changes:
                effects.append(effect._replace(changes=[refresh(row, effect, operation.run) for row in effect.changes]))
            else:
                effects.append(effect)
        yield operation._replace(effects=effects)


def _rebase_change(change: RowChange, effect: Effect, found: Mapping[str, Value]) -> RowChange:
    def differs(column: str, value: Value) -> bool:
        return compare_values(found.get(column, value), value) is Likeness.DIFFERENT

    if change.before is None:  # an upsert that did not see the other run's row
        is_stale = effect.action is not Action.ADD or bool(effect.values)
    else:
        is_stale = any(differs(column, value) for column, value in change.before.items())
    if not is_stale or change.after is None:
        return change
    assigned = {field.partition(" ")[2] for field in effect.values if change.table == effect.target}
    written = {column: value for column, value in (change.before or {}).items() if column in assigned}
    written.update(change.after)
    after = {column: value for column, value in written.items() if differs(column, value)}
    steps = {column: step for column, step in change.steps.items() if step in (OWN_VALUE, QUERIED)}
    return change._replace(before=found, after=after, steps=steps)
