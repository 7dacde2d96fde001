"""Judge two runs of a task at once. They may do what one run does, or what two do in sequence, and nothing else.

The proof *holds* the first run before an effect, starts the second, and then releases the first. In another request,
it lets the two run in sequence. Both requests are compared with a single run, which gives the analyses `together` and
`sequence`. `verdict` calls `compare_with_sequence`, applies the `excuses`, and calls `decide`.

If one request publishes two equal copies of a task, those are the two runs. They too first run in sequence, so their
race is found even if normal requests have it. Other calls of that task run one at a time, outside the race.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import cast

from celery_accounting.effects.record import Action, Effect
from celery_proof.proof.compare.claims import Claims
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.judge.lock_waits import correct_for_row_locks
from celery_proof.proof.judge.model import Analysis, TrialVerdict
from celery_proof.proof.judge.totals import find_overwritten_total
from celery_proof.proof.model.evidence import Evidence, Observation, Overlap
from celery_proof.proof.model.harm import Harm, HarmKind, describe_differences
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference
from celery_proof.proof.model.recording import list_effects
from celery_proof.proof.model.row import OverlapResult, SecondRun
from comun.i18n.language import _
from experimento.causes import overlaps
from experimento.causes.model import UNDECIDED


def compare_with_sequence(analysis: Analysis, request: ObservedRequest) -> Analysis:
    """Return the analysis of two runs at once, with only the differences that two runs in sequence do not have."""
    overlap = cast("Overlap", analysis.evidence.overlap)
    usual = request.usual
    if overlap.one_run:  # the baselines have two copies, which may have raced
        usual = replace(usual, baselines=[replace(usual.last, observation=overlap.one_run)])
        analysis = replace(analysis, baselines=usual.reference.recordings)

    def compare(observation: Observation) -> Analysis:
        observed = ObservedRequest(usual, observation)
        differences = observed.compare(analysis.evidence.crash, excused=analysis.excused_names)
        return replace(analysis, effects=observed.recording.effects, differences=differences)

    together = compare(correct_for_row_locks(request.observation, overlap.operations_before_release))
    sequence = compare(overlap.sequence)
    differences = _list_races(together, sequence)
    if not differences:
        differences = _list_shared_blind_spots(together, usual.last.observation)
    return replace(together, differences=differences, repeats_in_sequence=_repeats_any_item(sequence))


def decide(analysis: Analysis) -> TrialVerdict:
    """Return the verdict of an overlap. It is undecided if the hold itself may have caused a harm, or hidden one."""
    overlap = cast("Overlap", analysis.evidence.overlap)
    failure = analysis.evidence.failure
    effects = _doubt_new_lines(analysis)
    has_gone_wrong = effects or failure
    if overlap.limit and has_gone_wrong:  # a lock may have expired only because the proof held its run
        why = _("la pausa pudo agotar {limit}. Alárguelo en el entorno de pruebas", limit=overlap.limit)
        return TrialVerdict(HarmKind.UNDECIDED, why=why)
    harms = list(_list_harms(analysis, effects))
    if overlap.second_run is SecondRun.CUT_SHORT and not harms:  # the hold ended before the second run could race
        why = _("una caducidad o un límite de tiempo no dejó esperar a la segunda ejecución. Alárguelo para la prueba")
        return TrialVerdict(HarmKind.UNDECIDED, why=why)

    if harms:
        kind = harms[0].kind  # the worst
    elif failure:  # one run raised, as on a unique key
        kind = HarmKind.FAILED_VISIBLY
    else:
        kind = HarmKind.NONE
    are_all_certain = all(effect.deviation.is_harm for effect in effects)
    return TrialVerdict(
        kind, harms, effects, is_counted=are_all_certain, repeats_in_sequence=analysis.repeats_in_sequence
    )


def summarize_overlap(verdict: TrialVerdict, evidence: Evidence) -> OverlapResult | None:
    """Return what a row says about its two runs; None for any other trial."""
    overlap = evidence.overlap
    if overlap is None:
        return None
    # If all of a tick's locks and marks expire within its interval, a slow run would lose them. The report notes that.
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


def _doubt_new_lines(analysis: Analysis) -> list[EffectDifference]:
    """Return the differences, with those from lines that a single run never reaches turned into doubts.

    If a run raised, such lines are its error handlers, and are left out.
    """
    on_new_lines = [effect for effect in analysis.differences if _is_new_line(effect, analysis)]
    on_usual_lines = [effect for effect in analysis.differences if effect not in on_new_lines]
    if analysis.evidence.failure:
        return on_usual_lines
    doubts = [replace(effect, deviation=Deviation.UNEXPECTED, doubt=Doubt.OVERLAP) for effect in on_new_lines]
    return on_usual_lines + doubts


def _is_new_line(difference: EffectDifference, analysis: Analysis) -> bool:
    """Return whether a difference comes from a line that a single run never reaches."""
    if difference.deviation is Deviation.UNEXPECTED:
        return True
    if analysis.evidence.failure:
        return False
    is_repeated_write = difference.deviation is Deviation.REPEATED and difference.kind.is_store
    if not is_repeated_write:
        return False
    # A row that says "skipped" is no repeat of the row that says "started", although they share a table.
    return bool(analysis.list_effects_of(difference)) and not analysis.list_usual_effects_of(difference)


def _are_only_doubts(effects: Sequence[EffectDifference]) -> bool:
    """Return whether some effects differ, and none is known to be missing or repeated."""
    return bool(effects) and not any(effect.deviation.is_harm for effect in effects)


def _list_harms(analysis: Analysis, effects: Sequence[EffectDifference]) -> Iterator[Harm]:
    """Yield one harm for the missing effects and one for the repeated ones, or else one for the doubts.

    Each blames the task that was held, whichever task has the effect.
    """
    point = analysis.point
    for kind, deviation in ((HarmKind.LOST, Deviation.MISSING), (HarmKind.REPEATED, Deviation.REPEATED)):
        if group := [effect for effect in effects if effect.deviation is deviation]:
            case = overlaps.RACE.blame(*describe_differences(group))
            harm = Harm.blame(kind, point, case, mechanism=_explain_race(analysis, group))
            yield replace(harm, effects=tuple(group))
    if _are_only_doubts(effects):
        remedy = None
        if not all(effect.kind.is_seen for effect in effects):
            remedy = overlaps.CHECK_UNSEEN_DATA
        elif all(effect.doubt is Doubt.OVERLAP for effect in effects):
            remedy = overlaps.JUDGE_NEW_EFFECT
        case = UNDECIDED.blame(*describe_differences(effects), remedy=remedy)
        yield Harm.blame(HarmKind.UNDECIDED, point, case, effects)


def _explain_race(analysis: Analysis, effects: Sequence[EffectDifference]) -> Mechanism:
    """Return the mechanism by which two runs at once lost or repeated some effects."""
    overlap = cast("Overlap", analysis.evidence.overlap)
    if overlap.foreign_release:  # the run that was turned away deleted the other's lock
        return Mechanism.FOREIGN_RELEASE
    if all(map(_is_partly_lost_write, effects)):
        return Mechanism.LOST_UPDATE
    if all(effect.deviation is Deviation.REPEATED and analysis.is_payment(effect) for effect in effects):
        return Mechanism.CALL_IN_DOUBT  # it needs an idempotency key, since a claim would lose the payment in a crash
    if overlap.guard:  # both runs found the lock free, and then both took it
        return Mechanism.RACY_LOCK
    only_adds_rows = all(effect.changed == (effect.target,) for effect in effects)  # it names a table, and no column
    has_one_target = len({effect.target for effect in analysis.own_effects}) == 1
    if only_adds_rows and has_one_target:  # a unique key is enough then
        return Mechanism.REPEATED_ROW
    return Mechanism.UNLOCKED_CHECK  # both runs read "not sent yet", and both sent


def _is_partly_lost_write(effect: EffectDifference) -> bool:
    """Return whether a write took effect, but fewer times than it should have."""
    is_missing_write = effect.deviation is Deviation.MISSING and effect.kind.is_store
    return is_missing_write and effect.count != 0


def _list_races(together: Analysis, sequence: Analysis) -> list[EffectDifference]:
    """Return what went wrong only because the two runs overlapped, such as a second mail or a lost update."""
    races = [difference for difference in together.differences if _needs_overlap(difference, together, sequence)]
    for lost_update in _list_lost_updates(together, sequence):
        races = _add_loss(lost_update, races)
    if any(race.deviation.is_harm for race in races):
        return races
    # Two runs that share a batch make each write as often as usual, and may still overwrite each other's total.
    total = find_overwritten_total(together)
    if total is None:
        return races
    return _add_loss(total, races)


def _add_loss(loss: EffectDifference, races: Sequence[EffectDifference]) -> list[EffectDifference]:
    """Return the races with a lost write, which replaces the doubts about its line."""
    harms = [race for race in races if race.deviation.is_harm]
    doubts = [race for race in races if not race.deviation.is_harm]
    return [*harms, loss, *(doubt for doubt in doubts if doubt.where != loss.where)]


def _needs_overlap(difference: EffectDifference, together: Analysis, sequence: Analysis) -> bool:  # noqa: PLR0911 - one per rule
    """Return whether a difference is due to the overlap: two runs in sequence lack it, or have less of it."""
    at_once = together.list_effects_of(difference)
    only_fills_cache = {effect.action for effect in at_once} == {Action.CACHE}
    if only_fills_cache:
        return False
    counterparts = _list_counterparts(difference, sequence)
    if not counterparts:
        return True
    columns_in_sequence = {name for counterpart in counterparts for name in counterpart.changed}
    if not columns_in_sequence.issuperset(difference.changed):
        return True

    # The line differs in sequence too, so compare how much.
    in_sequence = sequence.list_effects_of(difference)
    if difference.deviation is Deviation.MISSING:
        return len(at_once) < len(in_sequence)
    # A tick takes ten rows at a time. Two in sequence send twenty mails, and two at once send ten mails twice.
    is_message = difference.kind.is_seen and not difference.kind.is_store
    has_copies_only_at_once = _has_copies(at_once) and not _has_copies(in_sequence)
    if is_message and has_copies_only_at_once:
        return True
    is_in_every_run = len(in_sequence) >= 2 * len(sequence.list_usual_effects_of(difference))
    if is_in_every_run:  # a task that always sends has no race
        return False
    return len(at_once) > len(in_sequence)


def _list_shared_blind_spots(together: Analysis, one_run: Observation) -> list[EffectDifference]:
    """Return the unseen effects that more runs had in the overlap than without it.

    Both runs use psycopg directly. They do so in sequence too, but nothing shows that they leave the same data.
    """

    def count_runs(unseen: EffectDifference, observation: Observation) -> int:
        own = [record for record in observation.operations if record.name == unseen.task]
        return len({record.run for record in own for effect in record.effects if effect.target == unseen.target})

    blind_spots = [difference for difference in together.differences if not difference.kind.is_seen]
    two_runs = cast("Observation", together.evidence.observation)
    return [unseen for unseen in blind_spots if count_runs(unseen, two_runs) > count_runs(unseen, one_run)]


def _list_lost_updates(together: Analysis, sequence: Analysis) -> Iterator[EffectDifference]:
    """Yield a missing effect for each write that adds up in sequence, but not at once.

    Each run reads a counter, and stores one more. In sequence it grows by two, and at once by only one.
    """
    for repeat in sequence.select(Deviation.REPEATED):
        at_once = together.list_effects_of(repeat)
        in_sequence = sequence.list_effects_of(repeat)
        have_both_written = len(at_once) == len(in_sequence) and _has_copies(in_sequence)
        is_overwrite = repeat.kind.is_store and all(write.action is Action.SET for write in at_once)
        if not (have_both_written and is_overwrite):
            continue
        counterparts = _list_counterparts(repeat, together)
        columns_at_once = {name for counterpart in counterparts for name in counterpart.changed}
        lost_columns = tuple(sorted(set(repeat.changed) - columns_at_once))
        if counterparts and not lost_columns:  # it added up at once too
            continue
        # The counts swap: the result of two runs was due, and that of one run is there.
        yield replace(
            repeat, deviation=Deviation.MISSING, count=repeat.expected, expected=repeat.count, changed=lost_columns
        )


def _list_counterparts(difference: EffectDifference, analysis: Analysis) -> list[EffectDifference]:
    """Return the same line's differences in another request. A loss matches only a loss; the rest match each other."""

    def locate(effect: EffectDifference) -> tuple[object, ...]:
        return effect.task, effect.kind, effect.where, effect.caller, effect.deviation is Deviation.MISSING

    return [other for other in analysis.differences if locate(other) == locate(difference)]


def _repeats_any_item(analysis: Analysis) -> bool:
    """Return whether some mail, call or write happened twice. Two batches send more than one, yet nothing twice."""
    return any(_has_copies(analysis.list_effects_of(repeat)) for repeat in analysis.select(Deviation.REPEATED))


def _has_copies(effects: Sequence[Effect]) -> bool:
    """Return whether two effects have the same item, such as a row, a key, or a mail's recipients and subject."""
    return len({effect.item for effect in effects}) < len(effects)
