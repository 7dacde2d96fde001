"""Separate a request's usual work from what its error handlers did, and find what remains of that work.

A handler's row that says "failed" is neither a repeat of the row that says "sent" nor a substitute for it. But a
handler that makes the same call again, from another line, does the usual work.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property, partial
from itertools import takewhile
from math import inf

from celery_accounting.effects.digests import NULL, Likeness, compare_values
from celery_accounting.effects.parts import BLANK
from celery_accounting.effects.record import CALLBACK_RUN, Action, Effect, EffectKind, Operation, RowChange
from celery_accounting.event import Kind
from celery_accounting.faults import FaultEvent, FaultEventKind
from experimento.proof.compare.claims import Claims, is_stored, list_column_writes
from experimento.proof.compare.content import has_other_parts, list_changed_fields, list_parts, mentions_new_failure
from experimento.proof.compare.request import ObservedRequest
from experimento.proof.compare.row_history import RequestRows, RowHistory, Value
from experimento.proof.judge.excuses import RecordedFailure, find_bookkeeping_rule, list_changes
from experimento.proof.judge.model import Analysis, Handling
from experimento.proof.model.evidence import Observation
from experimento.proof.model.points import Deviation, Doubt, EffectDifference
from experimento.proof.model.recording import HANDLER, RELAY, WEB, OwnedEffect, Owner, Recording, Site, list_effects

_Change = tuple[Site, str | None]  # a site and a column; None for a whole row, or for an effect without rows


def separate_handlers(analysis: Analysis, request: ObservedRequest) -> Analysis:
    """Compare a request without the effects of its error handlers, and add what those did."""
    return _HandlerFinder(analysis, request).analyze()


def _list_effects_after_error(calls: Iterable[Operation], log: Iterable[FaultEvent]) -> Iterator[Effect]:
    """Yield what each run began or did between a failed attempt and its next attempt at that line.

    If the last attempt failed, also yield what other tasks did after it.
    """
    last_events = {(event.process, event.number): event.kind for event in log if event.number}
    is_failing = {CALLBACK_RUN: True}  # by run
    last_attempt = None
    by_other_tasks: list[Effect] = []
    for operation in calls:
        if kind := last_events.get((operation.process, operation.number)):
            is_failing[operation.run] = kind is FaultEventKind.INJECTED
            last_attempt = operation
            by_other_tasks = []
        elif is_failing.get(operation.run):
            yield from operation.effects
        elif last_attempt and is_failing[last_attempt.run] and operation.name not in ("", last_attempt.name):
            by_other_tasks += operation.effects
    yield from by_other_tasks


def _list_later_chord_sites(observation: Observation) -> set[str]:
    """Return the sites of a chord's members after one has failed. Celery calls the errback in the last to end."""
    members = {event.task for event in observation.events if event.kind == Kind.EXPECTS}
    failures = [int(event.time) for event in observation.events if event.kind == Kind.FAILED and event.task in members]
    failed_at = min(failures, default=inf)
    later = (call for call in observation.operations if call.task in members and call.time > failed_at)
    return {effect.site for effect in list_effects(later) if effect.kind is not EffectKind.PUBLISH}


class _HandlerFinder:
    """Tells the handlers' effects from those that the owner of the failed line has in the baselines."""

    def __init__(self, analysis: Analysis, request: ObservedRequest) -> None:
        failed = Site(analysis.victim, analysis.failed_effect.site)
        self._analysis = analysis
        self._request = request
        self._compare = partial(request.compare, analysis.evidence.crash, excused=analysis.excused_names)
        self._failed = failed
        self._owners: set[Owner] = {WEB, RELAY}
        self._effects: dict[Site, list[Effect]] = defaultdict(list)  # in the order of the code
        self._lasting: set[_Change] = set()
        for baseline in analysis.baselines:
            self._owners |= {owned.owner for owned in baseline.effects}
            own_effects = [owned for owned in baseline.effects if owned.owner == failed.owner]
            self._lasting |= _find_lasting(own_effects, self._analysis)
            for owned in own_effects:
                self._effects[owned.site].append(owned.effect)
        usual = list_effects(request.usual.last.list_calls(failed.owner))
        calls = list(dict.fromkeys(effect.site for effect in usual))
        position = calls.index(failed.call) if failed.call in calls else len(calls)
        self._later_sites = [Site(failed.owner, call) for call in calls[position + 1 :]]
        # `with lock:` comes back to its line to release the lock, which is no second attempt.
        after_failed_line = takewhile(lambda effect: effect.site != failed.call, reversed(usual))
        self._earlier_calls = set(calls[:position]) - {effect.site for effect in after_failed_line}
        self._after_error = list(_list_effects_after_error(request.observation.calls, analysis.evidence.fault_log))
        usual_sites = {effect.site for baseline in analysis.baselines for _owner, effect in baseline.effects}
        self._errback_sites = _list_later_chord_sites(request.observation) - usual_sites

    def analyze(self) -> Analysis:
        recording = self._request.recording
        suspects = set(map(_identify, self._after_error))
        effects = [
            self._attribute(owned, is_after_error=_identify(owned.effect) in suspects) for owned in recording.effects
        ]
        effects = _set_aside_failed_attempts(effects, self._failed.owner)
        own_effects = [owned for owned in effects if owned.owner in (self._failed.owner, HANDLER)]
        compared = [owned for owned in own_effects if not _is_plain_cache(owned.effect)]
        handling = [owned for owned in compared if owned.owner is HANDLER and not self._is_retry(owned.effect)]
        lasting = _find_lasting(own_effects, self._analysis)
        lasting_sites = {site for site, _column in lasting}
        undone = self._find_undone(own_effects, lasting) if handling else set()

        work = [owned for owned in effects if owned.owner is not HANDLER and owned.site not in undone]
        differences = self._compare(work)
        compensated = self._list_compensated(differences, effects) if handling else set()
        differences = [self._doubt_if_logged(_doubt_if_refunded(difference, handling)) for difference in differences]

        left = [owned for owned in work if owned.site in lasting_sites and self._is_work(owned, recording)]
        held_sites = {site for site, _column in lasting - self._lasting if site in self._effects}
        records = [
            owned.effect
            for owned in handling
            if RecordedFailure.is_record(owned.effect, self._analysis.declared, is_lasting=owned.site in lasting_sites)
        ]
        records = [
            record for record in records if not (self._is_metric(record) or _is_overwritten(record, own_effects))
        ]
        is_plain_error_page = self._failed.owner is WEB and bool(self._analysis.evidence.failure) and not left
        if is_plain_error_page or any(effect.kind.is_store for _owner, effect in left):
            records = [record for record in records if not self._is_alert(record)]
        usual_states = _list_updated_columns(
            owned.effect for usual in self._analysis.baselines for owned in usual.effects
        )
        is_bookkeeping = self._request.usual.is_bookkeeping
        first = next((owned for owned in left if not is_bookkeeping(owned.effect.kind, owned.effect.target)), None)
        result = Handling(
            left,
            locks=[owned for owned in left if owned.site in held_sites],
            records=records,
            effects=[owned.effect for owned in handling],
            compensated=compensated,
            is_marked_failed=not usual_states.isdisjoint(_list_updated_columns(records)),
            has_claim=first is not None and first.effect.kind.is_store and first.site not in self._later_sites,
            has_started_over=any(call in self._earlier_calls for call, *_content in suspects),
        )
        return replace(self._analysis, differences=differences, handling=result)

    @cached_property
    def _was_retried(self) -> bool:
        """Whether the task ran again, or anything made the failed call again, from whichever line."""
        evidence = self._analysis.evidence
        has_other_attempt = not evidence.is_single_error or evidence.count_in_log(FaultEventKind.PASSED)
        if has_other_attempt or self._analysis.extra_runs[evidence.point.task]:
            return True
        if self._failed in self._effects:
            return any(self._is_equivalent(effect, self._failed) for effect in self._after_error if effect.item)
        return any(effect.target == self._analysis.failed_effect.target for effect in self._after_error)

    def _attribute(self, owned: OwnedEffect, *, is_after_error: bool) -> OwnedEffect:
        """Move an effect to its usual line or to the handler, if an error led to it."""
        effect = owned.effect
        is_errback = owned.owner not in self._owners or effect.site in self._errback_sites
        is_second_copy = owned.owner != self._failed.owner and owned.owner in self._analysis.extra_runs
        if not is_errback and (is_second_copy or not is_after_error or owned.owner is RELAY):
            is_new_message = is_second_copy and effect.kind is EffectKind.REDIS and not self._list_usual(owned.site)
            says_failed = is_new_message and effect.action is Action.ADD and mentions_new_failure(effect, usual=())
            return OwnedEffect(HANDLER, effect) if says_failed else owned
        if self._list_usual(owned.site):
            return OwnedEffect(HANDLER, effect) if self._reports_failure(owned) else owned
        for site in sorted(self._effects, key=lambda site: site != self._failed):
            if self._is_equivalent(effect, site) and not self._is_further_message(effect, site):
                return OwnedEffect(site.owner, effect._replace(stack=self._effects[site][0].stack))
        is_other_work = not is_errback and owned.owner != self._failed.owner and not list_parts(effect)
        return owned if is_other_work else OwnedEffect(HANDLER, effect)

    def _list_usual(self, site: Site) -> list[Effect]:
        return [effect for baseline in self._analysis.baselines for effect in baseline.select_site(site)]

    def _reports_failure(self, owned: OwnedEffect) -> bool:
        """Return whether a usual line says something else after the error, as `save(state)` does in `finally`."""
        effect = owned.effect
        usual = self._list_usual(owned.site)
        is_own = owned.owner == self._failed.owner
        if is_own and owned.site not in self._later_sites:
            return not self._was_retried and mentions_new_failure(effect, usual)
        if not effect.kind.is_store or effect.action is Action.CACHE:
            return mentions_new_failure(effect, usual)
        return self._stores_other_value(effect, owned.site) if is_own else has_other_parts(effect, usual)

    def _is_further_message(self, effect: Effect, site: Site) -> bool:
        """Nothing is repeated unless something ran again. A status file's content is unknown, so it is one too."""
        if self._was_retried:
            return False
        done = self._request.recording.select_site(site)
        if effect.kind is EffectKind.FILE:
            return True
        return bool(done) and all(effect.item != earlier.item for earlier in done)

    def _is_equivalent(self, effect: Effect, site: Site) -> bool:
        """Return whether an effect from another line does what a site usually does."""
        usual = self._effects[site]
        if (effect.kind, effect.target, effect.action) != (usual[0].kind, usual[0].target, usual[0].action):
            return False
        if not effect.kind.is_store:
            usual_words = set.intersection(*(set(message.content) for message in usual))
            is_report = site != self._failed and mentions_new_failure(effect, usual)
            return usual_words.issubset(effect.content) and not is_report
        writes_same_fields = effect.kind is not EffectKind.SQL or usual[0].values.keys() == effect.values.keys()
        if changed_columns := {write.name for write in list_column_writes(effect)}:  # `error = NULL` may change nothing
            writes_same_fields |= changed_columns == {write.name for write in list_column_writes(usual[0])}
        return writes_same_fields and not self._stores_other_value(effect, site)

    def _stores_other_value(self, effect: Effect, site: Site) -> bool:
        """Return whether a write has a value in place of a constant, such as `failed` for `sent`. NULL says nothing."""
        if has_other_parts(effect, self._effects[site]):
            return True
        if not effect.changes:
            usual = [baseline.select_site(site) for baseline in self._analysis.baselines]
            return any(NULL not in effect.values[name] for name in list_changed_fields(usual, [effect]))
        usual_rows = [row for usual in self._effects[site] for row in usual.changes or ()]
        return any(_replaces_constant(row, usual_rows) for row in effect.changes)

    def _find_undone(self, effects: Sequence[OwnedEffect], lasting: set[_Change]) -> set[Site]:
        """Return the sites whose final result a handler has removed or overwritten."""
        without_handlers = _find_lasting([owned for owned in effects if owned.owner is not HANDLER], self._analysis)
        lost = (without_handlers & self._lasting) - lasting
        return {site for site, _column in lost if (site, None) not in lasting}

    def _list_compensated(self, differences: Sequence[EffectDifference], effects: Sequence[OwnedEffect]) -> set[str]:
        """Return the lines whose differences go away if the handlers' effects count as usual work."""
        owner = self._failed.owner
        merged = [owned._replace(owner=owner) if owned.owner is HANDLER else owned for owned in effects]
        still_differing = {difference.where for difference in self._compare(merged)}
        return {difference.where for difference in differences} - still_differing

    def _doubt_if_logged(self, difference: EffectDifference) -> EffectDifference:
        """`finally: log.write(code)` adds a line for each attempt, and no word in it need say which one failed."""
        if difference.deviation is not Deviation.REPEATED or difference.kind is not EffectKind.FILE:
            return difference
        after_error = {effect.site for effect in self._after_error if effect.action is Action.ADD}
        later_calls = {site.call for site in self._later_sites}
        sites = {effect.site for effect in self._analysis.list_effects_of(difference)}
        if sites and sites <= after_error & later_calls:
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.ATTEMPT_LOG)
        return difference

    def _is_metric(self, effect: Effect) -> bool:
        """Return whether a handler only counted the error in a key of all requests, which does not say what failed."""
        is_shared_counter = (
            effect.kind is EffectKind.REDIS and effect.target.startswith("INCR") and "*" not in effect.target
        )
        return is_shared_counter and not any(may_undo(effect, usual[0]) for usual in self._effects.values())

    def _is_alert(self, effect: Effect) -> bool:
        """Return whether a record leaves the stored data unexplained, as a mail or a cached error page does."""
        if effect.kind.is_store and (effect.action is not Action.CACHE or effect.is_best_effort):
            return False
        replaces_status = any(usual[0].target == effect.target for usual in self._effects.values())
        is_vague = effect.kind is EffectKind.MAIL or self._failed.owner is WEB  # a view's cache keys look alike
        return is_vague or not replaces_status

    def _is_retry(self, effect: Effect) -> bool:
        return effect.kind is EffectKind.PUBLISH and effect.target == self._failed.owner

    def _is_work(self, owned: OwnedEffect, recording: Recording) -> bool:
        """A publication is no work if its task ran and had no effect, as when its row was rolled back."""
        effect = owned.effect
        if effect.kind is not EffectKind.PUBLISH:
            return True
        has_effects = any(other.owner == effect.target for other in recording.effects)
        was_idle = effect.target in self._owners and effect.target in recording.tasks and not has_effects
        return not (was_idle or self._is_retry(effect))


def _is_overwritten(record: Effect, effects: Sequence[OwnedEffect]) -> bool:
    """Return whether the usual work went on, and set the same key or file last. `_find_lasting` follows rows."""
    if record.changes is not None or record.action not in (Action.SET, Action.CACHE):
        return False
    writers = [owner for owner, effect in effects if effect.item == record.item]
    return writers[-1] is not HANDLER


def _is_plain_cache(effect: Effect) -> bool:
    """A cache may hold the state that a client polls, so `failed` counts there too."""
    return effect.action is Action.CACHE and not (effect.is_best_effort or mentions_new_failure(effect, usual=()))


def _set_aside_failed_attempts(effects: Sequence[OwnedEffect], owner: Owner) -> list[OwnedEffect]:
    """A delivery log gets a `failed` row, and then a `sent` row. Count the first as the handler's."""
    rows = [row for row in RequestRows(effects, unread=()).histories if row.added_by and row.added_by.owner == owner]
    last_rows = {(row.added_by, row.table): row for row in rows}
    marked = {row.id for row in rows if not row.removal and any(site.owner is HANDLER for site in row.sites)}
    additions: dict[str, int] = {}  # by row, its position among the effects
    marks: dict[str, int] = {}
    for position, (writer, effect) in enumerate(effects):
        for change in effect.changes or ():
            (marks if writer is HANDLER else additions).setdefault(change.row, position)

    def has_successor(row: RowHistory) -> bool:
        """The other rows of a batch were there before the mark."""
        return additions[last_rows[row.added_by, row.table].id] > marks.get(row.id, additions[row.id])

    abandoned = {row.id for row in rows if row.id in marked and has_successor(row)}

    def is_abandoned(effect: Effect) -> bool:
        changed_rows = {change.row for change in effect.changes or ()}
        return bool(changed_rows) and changed_rows <= abandoned

    return [owned._replace(owner=HANDLER) if is_abandoned(owned.effect) else owned for owned in effects]


def _find_lasting(effects: Sequence[OwnedEffect], analysis: Analysis) -> set[_Change]:
    """Return the site and the column of each change that nothing later undid, apart from bookkeeping."""
    claims = Claims(effect for _owner, effect in effects)
    effects = [owned for owned in effects if not claims.is_temporary(owned.effect)]
    work = {
        (owned.site, write.column)
        for owned in effects
        for write in list_column_writes(owned.effect)
        if not find_bookkeeping_rule(write, analysis)
    }
    lasting: set[_Change] = set()
    for row in RequestRows(effects, unread=()).histories:
        if row.addition and row.removal:
            continue
        if site := row.added_by or row.removed_by:
            lasting.add((site, None))
        for column, writes in list(row.writes.items()):
            if writes and (writes[-1].site, column) in work and not row.is_restored(column):
                lasting.add((writes[-1].site, column))

    for owned in list_changes(effects, analysis):
        if owned.effect.changes is None or owned.effect.unread:
            lasting.add((owned.site, None))
    return lasting


def _replaces_constant(row: RowChange, usual_rows: Sequence[RowChange]) -> bool:
    namesakes = [usual for usual in usual_rows if usual.table == row.table]
    if not namesakes:
        return False
    for column in {*(row.after or ()), *(namesakes[0].after or ())}:
        first, *others = (_read_column(usual, column) for usual in namesakes)
        is_constant = all(compare_values(first, other) is Likeness.EQUAL for other in others)
        value = _read_column(row, column)
        is_fallback = NULL in value or f"{BLANK} {column}" in row.parts  # `receipt = ''` or `total = 0`
        if is_constant and not is_fallback and compare_values(first, value) is Likeness.DIFFERENT:
            return True
    return False


def _read_column(row: RowChange, column: str) -> Value:
    values = {**(row.before or {}), **(row.after or {})}
    return values.get(column, ())


def _list_updated_columns(effects: Iterable[Effect]) -> set[str]:
    """Return the table and the column of each update, apart from timestamps."""
    return {write.name for write in list_column_writes(*effects) if write.is_update and not write.is_stamp}


def _doubt_if_refunded(difference: EffectDifference, handling: Iterable[OwnedEffect]) -> EffectDifference:
    is_repeat = difference.deviation is Deviation.REPEATED
    if is_repeat and any(may_undo(effect, difference) for _owner, effect in handling):
        return replace(difference, deviation=Deviation.UNSEEN)
    return difference


def may_undo(call: Effect, done: Effect | EffectDifference) -> bool:
    """Return whether a handler's call goes to the same HTTP service or Redis key as an effect, as a refund would."""
    if call.kind is not done.kind or call.kind not in (EffectKind.HTTP, EffectKind.REDIS):
        return False
    if call.kind is EffectKind.REDIS and not is_stored(call):
        return False
    places = {effect.target.partition(" ")[2].partition("/")[0] for effect in (call, done)}
    return len(places) == 1


def _identify(effect: Effect) -> tuple[str, ...]:
    """Identify an effect without its rows, of which a request may own only some."""
    return effect.site, effect.item, repr(effect.values)
