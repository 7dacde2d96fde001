"""Compare a request after an injected error, and sum up how its code handled that error.

This is the first step in judging an error. `attribution` says which effects are the error handlers'. The others are
the *work*, and only they are compared with the baselines. The resulting `Handling` tells `error_policy` what remains
of the work, which claims are still held, and which of the handlers' effects record the failure.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.claims import Claims, Write, is_stored, list_column_writes, name_key
from celery_proof.proof.compare.content import mentions_new_failure
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.compare.row_history import RequestRows
from celery_proof.proof.judge.attribution import HandlerFinder
from celery_proof.proof.judge.excuses import RecordedFailure, find_bookkeeping_rule, list_changes
from celery_proof.proof.judge.model import Analysis, Handling
from celery_proof.proof.judge.second_calls import is_sent_to_log, list_second_calls, may_replace_failed_call
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import Deviation, Doubt, EffectDifference, name_host
from celery_proof.proof.model.recording import HANDLER, WEB, OwnedEffect, Site, list_row_changes

_Change = tuple[Site, str | None]  # a site and a column; None for a whole row, or for an effect without rows


def separate_handlers(analysis: Analysis, request: ObservedRequest) -> Analysis:
    """Return the analysis with the differences of the work alone, and with what the error handlers did."""
    failed_request = _FailedRequest(analysis, request)
    work = failed_request.list_work()
    differences = failed_request.compare(work)
    handling = failed_request.summarize_handling(work, differences)
    differences = [failed_request.doubt_repeat(difference) for difference in differences]
    analysis = replace(analysis, handling=handling)
    return replace(analysis, differences=[*list_second_calls(analysis), *differences])


class _FailedRequest:
    """A request with an injected error, whose handlers' effects have the owner HANDLER."""

    def __init__(self, analysis: Analysis, request: ObservedRequest) -> None:
        self._analysis = analysis
        self._request = request
        self._finder = HandlerFinder(analysis, request)
        self._effects = self._finder.attribute_effects()
        self._own_effects = [owned for owned in self._effects if owned.owner in (analysis.victim, HANDLER)]
        self._handler_effects = [owned for owned in self._effects if self._handles_error(owned)]

        # The changes that stay in the end: in this request, and in the baselines.
        self._lasting = _find_lasting(self._own_effects, analysis)
        self._lasting_sites = {site for site, _column in self._lasting}
        self._usually_lasting: set[_Change] = set()
        for baseline in analysis.baselines:
            victim_effects = [owned for owned in baseline.effects if owned.owner == analysis.victim]
            self._usually_lasting |= _find_lasting(victim_effects, analysis)

    def list_work(self) -> list[OwnedEffect]:
        """Return the effects that no handler made or undid."""
        undone_sites = self._find_undone_sites()
        return [owned for owned in self._effects if owned.owner is not HANDLER and owned.site not in undone_sites]

    def compare(self, effects: Sequence[OwnedEffect]) -> Sequence[EffectDifference]:
        """Return how the request would differ from the baselines if it had only these effects."""
        return self._request.compare(self._analysis.evidence.crash, effects, excused=self._analysis.excused_names)

    def summarize_handling(self, work: Sequence[OwnedEffect], differences: Sequence[EffectDifference]) -> Handling:
        """Return what remains of the victim's work, and what its handlers did."""
        left = [owned for owned in work if owned.site in self._lasting_sites and self._counts_as_work(owned.effect)]
        records = self._list_records(left)
        progress = self._find_progress(left, records)
        other_sites = {site for site, _column in self._lasting - progress}
        beyond_progress = [owned for owned in left if owned.site in other_sites]
        return Handling(
            left,
            held_claims=self._select_held_claims(left, progress),
            records=records,
            effects=[owned.effect for owned in self._handler_effects],
            compensated=self._list_compensated(differences),
            is_marked_failed=self._replaces_usual_state(records),
            opening_claim=self._find_opening_claim(beyond_progress),
            has_started_over=self._finder.has_started_over,
        )

    def doubt_repeat(self, difference: EffectDifference) -> EffectDifference:
        """Return a repeat as a doubt if it may have been refunded or only logs attempts; anything else unchanged."""
        if difference.deviation is not Deviation.REPEATED:
            return difference
        if any(may_undo(effect, difference) for _owner, effect in self._handler_effects):
            return replace(difference, deviation=Deviation.UNSEEN)
        if self._may_log_attempts(difference):
            return replace(difference, deviation=Deviation.UNSEEN, doubt=Doubt.ATTEMPT_LOG)
        return difference

    def _may_log_attempts(self, repeat: EffectDifference) -> bool:
        """Return whether a repeat is an append that follows the failed line, and that the failed attempt made too.

        `finally: log.write(code)` adds a line for each attempt, and no word in it need say which one failed.
        """
        if repeat.kind is not EffectKind.FILE:
            return False
        appends_after_error = {effect.site for effect in self._finder.after_error if effect.action is Action.ADD}
        log_sites = appends_after_error & {site.call for site in self._finder.later_sites}
        repeated_sites = {effect.site for effect in self._analysis.list_effects_of(repeat)}
        return bool(repeated_sites) and repeated_sites <= log_sites

    def _handles_error(self, owned: OwnedEffect) -> bool:
        """Return whether a handler made an effect, and did more with it than fill a cache or publish the retry."""
        if owned.owner is not HANDLER:
            return False
        return not (_is_plain_cache(owned.effect) or self._is_retry(owned.effect))

    def _is_retry(self, effect: Effect) -> bool:
        return effect.kind is EffectKind.PUBLISH and effect.target == self._analysis.victim

    def _find_undone_sites(self) -> set[Site]:
        """Return the sites whose final result a handler has removed or overwritten, as by deleting the new invoice."""
        if not self._handler_effects:
            return set()
        without_handlers = [owned for owned in self._own_effects if owned.owner is not HANDLER]
        final_results = _find_lasting(without_handlers, self._analysis) & self._usually_lasting
        undone = final_results - self._lasting
        # An inserted row that still exists is not undone, even if a handler changed one of its columns.
        return {site for site, _column in undone if (site, None) not in self._lasting}

    def _counts_as_work(self, effect: Effect) -> bool:
        """Return True, except for the publication of a retry or of a task that ran and found nothing to do.

        A view publishes `confirm`, and its order is rolled back. `confirm` finds no order, and sends no mail.
        """
        if effect.kind is not EffectKind.PUBLISH:
            return True
        if self._is_retry(effect):
            return False
        task = effect.target
        recording = self._request.recording
        should_have_effects = task in self._finder.usual_owners and task in recording.tasks
        if should_have_effects:
            return any(owned.owner == task for owned in recording.effects)
        return True

    def _find_progress(self, left: Sequence[OwnedEffect], records: Sequence[Effect]) -> set[_Change]:
        """Return the changes that only say how far the work got, if its failure is recorded.

        An import stores `progress = 10`, and then `state = 'failed'`. It usually ends with 100, but 10 is no lock.
        """
        if not records:
            return set()
        failed_rows = set()
        if self._replaces_usual_state(records):
            failed_rows = {change.row for change in list_row_changes(records)}
        progress: set[_Change] = set()
        for owned in left:
            if Guess.PROGRESS.fits(owned.effect.target):
                progress.add((owned.site, None))
            for write in list_column_writes(owned.effect):
                if self._is_progress(write, is_row_failed=write.place.record in failed_rows):
                    progress.add((owned.site, write.column))
        return progress

    def _is_progress(self, write: Write, *, is_row_failed: bool) -> bool:
        """Return whether a column shows progress. Outside the row that says `failed`, it has to be named so."""
        if write.lease is not None or Guess.CLAIM.fits(write.column):
            return False
        if self._analysis.declared.is_work_column(write.table, write.column):
            return False
        if Guess.PROGRESS.fits(write.name):
            return True
        if not is_row_failed:
            return False
        # `rows_read` goes from 0 to 50 to 100. A lock such as `worker` goes back to its first value.
        usual_rows = RequestRows(self._analysis.baselines[-1].effects, unread=()).histories
        is_restored = any(row.is_restored(write.column) for row in usual_rows if row.table == write.table)
        return Guess.STEP.fits(write.column) or not is_restored

    def _select_held_claims(self, left: Sequence[OwnedEffect], progress: set[_Change]) -> list[OwnedEffect]:
        """Return the writes that stay although the usual work replaces or removes them, such as `processing`."""
        unreleased = self._lasting - self._usually_lasting - progress
        held_sites = {site for site, _column in unreleased if site in self._finder.usual_by_site}
        return [owned for owned in left if owned.site in held_sites]

    def _find_opening_claim(self, left: Sequence[OwnedEffect]) -> OwnedEffect | None:
        """Return the first work that stays, bookkeeping apart, if it is a write at or before the failed line."""
        work = [owned for owned in left if not self._analysis.is_bookkeeping(owned.effect)]
        if not work:
            return None
        first = work[0]
        is_early_write = first.effect.kind.is_store and first.site not in self._finder.later_sites
        return first if is_early_write else None

    def _list_compensated(self, differences: Sequence[EffectDifference]) -> set[str]:
        """Return the lines whose differences go away if the handlers' effects count as usual work.

        A handler deletes the invoice, and the retry inserts it again. With that deletion, there is no duplicate.
        """
        if not self._handler_effects:
            return set()
        victim = self._analysis.victim
        merged = [owned._replace(owner=victim) if owned.owner is HANDLER else owned for owned in self._effects]
        still_differing = {difference.where for difference in self.compare(merged)}
        return {difference.where for difference in differences} - still_differing

    def _list_records(self, left: Sequence[OwnedEffect]) -> list[Effect]:
        """Return the handlers' effects that count as a record of the failure, given the work that is `left`."""
        records = [owned.effect for owned in self._handler_effects if self._is_record(owned)]
        # An alert does not excuse half-written data. Nor does it add to the error page of a view that did nothing.
        has_left_data = any(effect.kind.is_store for _owner, effect in left)
        has_view_failed = self._analysis.victim is WEB and self._analysis.evidence.failure
        is_plain_error_page = has_view_failed and not left
        if has_left_data or is_plain_error_page:
            return [record for record in records if not self._is_alert(record)]
        return records

    def _is_record(self, owned: OwnedEffect) -> bool:
        """Return whether a handler's effect reports this failure, and the usual work did not overwrite it."""
        is_lasting = owned.site in self._lasting_sites
        if not RecordedFailure.is_record(owned.effect, self._analysis.declared, is_lasting=is_lasting):
            return False
        if self._is_metric(owned.effect) or may_replace_failed_call(owned.effect, self._analysis):
            return False
        return not _is_overwritten(owned.effect, self._own_effects)

    def _is_metric(self, effect: Effect) -> bool:
        """Return whether a handler only counted the error, as `INCR errors` does. That does not say what failed."""
        is_counter = effect.kind is EffectKind.REDIS and effect.target.startswith(("INCR", "HINCRBY"))
        if not is_counter:
            return False
        if "*" in effect.target + effect.hash_field:  # it has a masked part, such as the order's id
            return False
        may_undo_work = any(may_undo(effect, usual) for usual in self._finder.first_usual_effects)
        return not may_undo_work

    def _is_alert(self, record: Effect) -> bool:
        """Return whether a record only notifies someone of the failure, and leaves the stored data unexplained."""
        fills_cache = record.action is Action.CACHE and not record.is_best_effort
        if record.kind.is_store and not fills_cache:
            return False
        if record.kind is EffectKind.MAIL:
            return True
        if self._analysis.victim is WEB:  # a view's cache keys look alike, so this may be a cached error page
            return True
        # `failed` is more than an alert if it goes to the address or the key that usually gets `done`.
        replaces_status = any(usual.target == record.target for usual in self._finder.first_usual_effects)
        return not replaces_status

    def _replaces_usual_state(self, records: Sequence[Effect]) -> bool:
        """Return whether a record updates a column that the usual work updates too, such as `orders.state`."""
        usual_effects = (effect for baseline in self._analysis.baselines for _owner, effect in baseline.effects)
        return bool(_list_updated_columns(usual_effects) & _list_updated_columns(records))


def _is_overwritten(record: Effect, effects: Sequence[OwnedEffect]) -> bool:
    """Return whether the usual work went on and overwrote a record's key or file, as with `done` after `failed`.

    A record in a row gives False, since `_find_lasting` has already checked it.
    """
    if record.changes is not None or record.action not in (Action.SET, Action.CACHE):
        return False
    writers = [owner for owner, effect in effects if effect.item == record.item]
    return writers[-1] is not HANDLER


def _is_plain_cache(effect: Effect) -> bool:
    """Return whether an effect only fills a cache, and cannot be a record of failure."""
    if effect.action is not Action.CACHE:
        return False
    if effect.is_best_effort:  # it counts as a cache only because the code ignores its errors
        return False
    return not mentions_new_failure(effect, usual=())  # a client may poll the cache, and read `failed` there


def _find_lasting(effects: Sequence[OwnedEffect], analysis: Analysis) -> set[_Change]:
    """Return the site and the column of each change that nothing later undid, apart from bookkeeping.

    A task locks, stores `processing`, sends a mail, stores `done` and unlocks. Only the mail and `done` last.
    """
    claims = Claims(effect for _owner, effect in effects)
    effects = [owned for owned in effects if not claims.is_temporary(owned.effect)]
    lasting = _find_lasting_in_rows(effects, analysis)
    for owned in list_changes(effects, analysis):
        if owned.effect.changes is None or owned.effect.unread:  # it has no rows to follow, so it lasts as a whole
            lasting.add((owned.site, None))
    return lasting


def _find_lasting_in_rows(effects: Sequence[OwnedEffect], analysis: Analysis) -> set[_Change]:
    """Return the sites that added or removed a row for good, and the last writer of each column that ends changed."""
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
        whole_row_site = row.added_by or row.removed_by
        if whole_row_site:
            lasting.add((whole_row_site, None))
        last_sites = {column: writes[-1].site for column, writes in row.writes.items() if writes}
        for column, site in last_sites.items():
            if (site, column) in work and not row.is_restored(column):
                lasting.add((site, column))
    return lasting


def _list_updated_columns(effects: Iterable[Effect]) -> set[str]:
    """Return the table and the column of each update, apart from timestamps."""
    return {write.name for write in list_column_writes(*effects) if write.is_update and not write.is_stamp}


def may_undo(call: Effect, done: Effect | EffectDifference) -> bool:
    """Return whether a handler's call goes to the same HTTP service or Redis key as an effect, as a refund would."""
    if call.kind is not done.kind:
        return False
    if call.kind is EffectKind.REDIS:
        return is_stored(call) and name_key(call) == name_key(done)
    if call.kind is not EffectKind.HTTP or is_sent_to_log(call, done):
        return False
    return name_host(call.target) == name_host(done.target)
