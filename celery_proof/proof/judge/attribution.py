"""Say which of a request's effects its error handlers made. `handling` then compares only the others.

The agent does not see `except` blocks, so this goes by when an effect came and what it says. A row that says "failed"
is a handler's: it neither repeats nor replaces the row that says "sent". But a handler that makes the failed call
again, from another line, does the usual work.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import takewhile
from math import inf

from celery_accounting.effects.digests import NULL, Likeness, compare_values
from celery_accounting.effects.parts import BLANK
from celery_accounting.effects.record import CALLBACK_RUN, Action, Effect, EffectKind, Operation, RowChange
from celery_accounting.event import Kind
from celery_accounting.faults import FaultEvent, FaultEventKind
from celery_proof.proof.compare.claims import list_column_writes
from celery_proof.proof.compare.content import has_unusual_word, list_changed_fields, list_parts, mentions_new_failure
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.compare.row_history import RequestRows, RowHistory, Value
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.evidence import Observation
from celery_proof.proof.model.recording import HANDLER, RELAY, WEB, OwnedEffect, Owner, Site, list_effects


class HandlerFinder:
    """Tells the handlers' effects from the usual work, in a request with an injected error."""

    def __init__(self, analysis: Analysis, request: ObservedRequest) -> None:
        self._analysis = analysis
        self._request = request
        self._failed = Site(analysis.victim, analysis.failed_effect.site)
        self.after_error = list(_list_effects_after_error(request.observation.calls, analysis.evidence.fault_log))

        usual_effects = [owned for baseline in analysis.baselines for owned in baseline.effects]
        self.usual_owners: set[Owner] = {WEB, RELAY, *(owned.owner for owned in usual_effects)}
        usual_sites = {effect.site for _owner, effect in usual_effects}
        # Celery runs a chord's errback inside the member that ends last, so only its new lines tell it apart.
        self._errback_sites = _list_sites_after_chord_failure(request.observation) - usual_sites

        # What the victim usually does, in the order of its code. Only `_usual_calls` includes its reads.
        self._usual_calls = [effect.site for effect in list_effects(request.usual.last.list_calls(analysis.victim))]
        self.usual_by_site: dict[Site, list[Effect]] = defaultdict(list)
        for owned in usual_effects:
            if owned.owner == analysis.victim:
                self.usual_by_site[owned.site].append(owned.effect)

    def attribute_effects(self) -> list[OwnedEffect]:
        """Return all the request's effects, with HANDLER as the owner of those that a handler made."""
        after_error = set(map(_identify, self.after_error))
        effects = [
            self._attribute(owned, is_after_error=_identify(owned.effect) in after_error)
            for owned in self._request.recording.effects
        ]
        return _set_aside_failed_attempts(effects, self._failed.owner)

    @property
    def first_usual_effects(self) -> list[Effect]:
        """The first effect that each of the victim's sites has in the baselines."""
        return [effects[0] for effects in self.usual_by_site.values()]

    @cached_property
    def later_sites(self) -> set[Site]:
        """The sites that the victim usually reaches only after the line that failed."""
        later_calls = set(self._usual_calls) - self._earlier_calls - {self._failed.call}
        return {Site(self._failed.owner, call) for call in later_calls}

    @property
    def has_started_over(self) -> bool:
        """Whether the code went back to an earlier line after the error, as a loop of attempts does."""
        # `with lock:` comes back to its line to release the lock, which is no second attempt.
        closing_calls = takewhile(lambda call: call != self._failed.call, reversed(self._usual_calls))
        opening_calls = self._earlier_calls.difference(closing_calls)
        return any(effect.site in opening_calls for effect in self.after_error)

    @property
    def _earlier_calls(self) -> set[str]:
        """The sites that the victim usually reaches before it first gets to the line that failed."""
        return set(takewhile(lambda call: call != self._failed.call, self._usual_calls))

    @cached_property
    def _was_retried(self) -> bool:
        """Whether the task ran again, or anything made the failed call again, from whichever line."""
        evidence = self._analysis.evidence
        has_other_attempt = not evidence.is_single_error or evidence.count_in_log(FaultEventKind.PASSED)
        if has_other_attempt or self._analysis.extra_runs[evidence.point.task]:
            return True
        if self._failed in self.usual_by_site:
            return any(self._is_equivalent(effect, self._failed) for effect in self.after_error if effect.item)
        # A read, such as a `GET`, has no usual effect to compare with.
        return any(effect.target == self._analysis.failed_effect.target for effect in self.after_error)

    def _attribute(self, owned: OwnedEffect, *, is_after_error: bool) -> OwnedEffect:
        """Return an effect unchanged, as a handler's, or moved to the usual line whose work it does."""
        effect = owned.effect
        as_handler = OwnedEffect(HANDLER, effect)
        is_errback = owned.owner not in self.usual_owners or effect.site in self._errback_sites
        is_bystander = owned.owner != self._failed.owner and not is_errback  # another part of the usual request

        if is_bystander and owned.owner in self._analysis.extra_runs:  # such as a task that the retry published again
            return as_handler if self._is_new_failure_message(owned) else owned
        may_react_to_error = is_after_error and owned.owner is not RELAY
        if not (is_errback or may_react_to_error):
            return owned
        if self._list_usual(owned.site):
            return as_handler if self._reports_failure(owned) else owned

        # No baseline runs this line.
        if site := self._find_equivalent_site(effect):  # `except OSError: send(mail)` does the usual work
            usual_stack = self.usual_by_site[site][0].stack
            return OwnedEffect(site.owner, effect._replace(stack=usual_stack))
        if is_bystander and not list_parts(effect):  # it has no word that could report a failure
            return owned
        return as_handler

    def _is_new_failure_message(self, owned: OwnedEffect) -> bool:
        """Return whether a line that no baseline runs adds a word such as `failed` to a list or a channel in Redis."""
        effect = owned.effect
        if effect.kind is not EffectKind.REDIS or effect.action is not Action.ADD:
            return False
        if self._list_usual(owned.site):
            return False
        return mentions_new_failure(effect, usual=())

    def _find_equivalent_site(self, effect: Effect) -> Site | None:
        """Return the victim's usual site whose work an effect from a new line does, or None."""
        failed_site_first = sorted(self.usual_by_site, key=lambda site: site != self._failed)
        for site in failed_site_first:
            if self._is_equivalent(effect, site) and not self._is_further_message(effect, site):
                return site
        return None

    def _list_usual(self, site: Site) -> list[Effect]:
        """Return a site's effects in all the baselines."""
        return [effect for baseline in self._analysis.baselines for effect in baseline.select_site(site)]

    def _reports_failure(self, owned: OwnedEffect) -> bool:
        """Return whether a usual line says something else after the error, as `save(state)` does in `finally`."""
        effect = owned.effect
        usual = self._list_usual(owned.site)
        is_own = owned.owner == self._failed.owner
        if is_own and owned.site not in self.later_sites:
            # The code came back to a line that it had passed. After a retry, that is the work starting over.
            return not self._was_retried and mentions_new_failure(effect, usual)
        if not effect.kind.is_store or effect.action is Action.CACHE:
            return mentions_new_failure(effect, usual)  # a message or a cache needs a word such as `failed`
        if is_own:
            return self._stores_other_value(effect, owned.site)
        return has_unusual_word(effect, usual)  # a later task stores another status than usual

    def _is_further_message(self, effect: Effect, site: Site) -> bool:
        """Return whether an effect that resembles a usual site's is a separate message, and not that site's work.

        A task mails the customer, fails, and mails the staff. Nothing was retried, so the second mail is no repeat.
        """
        if self._was_retried:
            return False
        if effect.kind is EffectKind.FILE:  # it may be a status file with other content
            return True
        sent_items = {sent.item for sent in self._request.recording.select_site(site)}
        return bool(sent_items) and effect.item not in sent_items

    def _is_equivalent(self, effect: Effect, site: Site) -> bool:
        """Return whether an effect from another line does what a site usually does."""
        usual = self.usual_by_site[site]
        sample = usual[0]
        if (effect.kind, effect.target, effect.action) != (sample.kind, sample.target, sample.action):
            return False
        if effect.kind.is_store:
            return _writes_same_columns(effect, sample) and not self._stores_other_value(effect, site)
        if site != self._failed and mentions_new_failure(effect, usual):  # "order 7 failed" is no second "order 7"
            return False
        constant_words = set.intersection(*(set(message.content) for message in usual))
        return constant_words.issubset(effect.content)

    def _stores_other_value(self, effect: Effect, site: Site) -> bool:
        """Return whether a write has a value in place of a constant, such as `failed` for `sent`. NULL says nothing."""
        if has_unusual_word(effect, self.usual_by_site[site]):  # `failed`, or `bounced` where all say `sent`
            return True
        if not effect.changes:  # there are no rows to compare, as in Redis, so compare the values that it sent
            usual = [baseline.select_site(site) for baseline in self._analysis.baselines]
            return any(NULL not in effect.values[name] for name in list_changed_fields(usual, [effect]))
        usual_rows = [row for usual in self.usual_by_site[site] for row in usual.changes or ()]
        return any(_replaces_constant(row, usual_rows) for row in effect.changes)


def _list_effects_after_error(calls: Iterable[Operation], log: Iterable[FaultEvent]) -> Iterator[Effect]:
    """Yield the effects that may be a reaction to the error, judging only by when they came.

    Those are what a run did between a failed attempt and its next attempt at that line. If the last attempt failed,
    they include what other tasks did after it.
    """
    attempt_results = {(event.process, event.number): event.kind for event in log if event.number}
    is_failing_by_run = {CALLBACK_RUN: True}  # the handlers that a worker calls when a time limit expires
    last_attempt = None
    by_other_tasks: list[Effect] = []
    for operation in calls:
        result = attempt_results.get((operation.process, operation.number))
        if result:  # this operation is an attempt at the failing line
            is_failing_by_run[operation.run] = result is FaultEventKind.INJECTED
            last_attempt = operation
            by_other_tasks = []
        elif is_failing_by_run.get(operation.run):
            yield from operation.effects
        elif last_attempt and is_failing_by_run[last_attempt.run]:
            is_other_task = operation.name not in ("", last_attempt.name)  # the web server has no name
            if is_other_task:
                by_other_tasks += operation.effects
    yield from by_other_tasks


def _list_sites_after_chord_failure(observation: Observation) -> set[str]:
    """Return the sites that a chord's members reached after one of them had failed, apart from publications."""
    members = {event.task for event in observation.events if event.kind == Kind.EXPECTS}
    failures = [int(event.time) for event in observation.events if event.kind == Kind.FAILED and event.task in members]
    failed_at = min(failures, default=inf)
    later = (call for call in observation.operations if call.task in members and call.time > failed_at)
    return {effect.site for effect in list_effects(later) if effect.kind is not EffectKind.PUBLISH}


def _set_aside_failed_attempts(effects: Sequence[OwnedEffect], victim: Owner) -> list[OwnedEffect]:
    """Return the effects, with HANDLER as the owner of those that wrote only the rows of failed attempts.

    A delivery log gets a `failed` row, and then a `sent` row. Do not count the first as a duplicate.
    """
    abandoned_rows = _find_abandoned_rows(effects, victim)

    def is_abandoned(effect: Effect) -> bool:
        changed_rows = {change.row for change in effect.changes or ()}
        return bool(changed_rows) and changed_rows <= abandoned_rows

    return [owned._replace(owner=HANDLER) if is_abandoned(owned.effect) else owned for owned in effects]


def _find_abandoned_rows(effects: Sequence[OwnedEffect], victim: Owner) -> set[str]:
    """Return the ids of the rows that the victim added, a handler marked, and a later row of the same line replaced."""
    added_at: dict[str, int] = {}  # by row, a position among the effects
    marked_at: dict[str, int] = {}
    for position, (owner, effect) in enumerate(effects):
        for change in effect.changes or ():
            if owner is HANDLER:
                marked_at.setdefault(change.row, position)
            else:
                added_at.setdefault(change.row, position)

    rows = [row for row in RequestRows(effects, unread=()).histories if row.added_by and row.added_by.owner == victim]
    newest_rows = {(row.added_by, row.table): row for row in rows}
    marked_ids = {row.id for row in rows if not row.removal and any(site.owner is HANDLER for site in row.sites)}

    def has_successor(row: RowHistory) -> bool:
        """Return whether its line added another row after the mark. A batch's other rows were there before it."""
        newest = newest_rows[row.added_by, row.table]
        return added_at[newest.id] > marked_at.get(row.id, added_at[row.id])

    return {row.id for row in rows if row.id in marked_ids and has_successor(row)}


def _writes_same_columns(effect: Effect, usual: Effect) -> bool:
    """Return whether two writes assign or change the same columns. A key or a file has none, and so always does."""
    if effect.kind is not EffectKind.SQL:
        return True
    if effect.values.keys() == usual.values.keys():
        return True
    # One of them may also assign `error = NULL`, which changes nothing.
    changed = {write.name for write in list_column_writes(effect)}
    usually_changed = {write.name for write in list_column_writes(usual)}
    return bool(changed) and changed == usually_changed


def _replaces_constant(row: RowChange, usual_rows: Sequence[RowChange]) -> bool:
    """Return whether a row has another value in a column that is the same in all baselines: `failed` for `sent`."""
    same_table = [usual for usual in usual_rows if usual.table == row.table]
    if not same_table:
        return False
    sample, *other_samples = same_table
    written_columns = {*(row.after or ()), *(sample.after or ())}
    for column in written_columns:
        value = _read_column(row, column)
        is_empty = NULL in value or f"{BLANK} {column}" in row.parts
        if is_empty:  # `receipt = ''` or `total = 0` is a fallback, and reports nothing
            continue
        usual_value = _read_column(sample, column)
        other_values = [_read_column(other, column) for other in other_samples]
        is_constant = all(compare_values(usual_value, other) is Likeness.EQUAL for other in other_values)
        if is_constant and compare_values(usual_value, value) is Likeness.DIFFERENT:
            return True
    return False


def _read_column(row: RowChange, column: str) -> Value:
    """Return the digests of a column's value after a write, whether or not that write changed it."""
    values = {**(row.before or {}), **(row.after or {})}
    return values.get(column, ())


def _identify(effect: Effect) -> tuple[str, ...]:
    """Return a key by which to recognise an effect. It leaves out the rows, of which a request may own only some."""
    return effect.site, effect.item, repr(effect.values)
