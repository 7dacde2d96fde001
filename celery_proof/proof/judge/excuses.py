"""The rules for the effects that differ and do no harm, such as a cache entry or a count of attempts.

`excusing` applies them to a trial. The policies ask `has_left_work` whether a failed request is half done.

To add a rule, write a subclass of `Excuse` with an example in its docstring, and put it in `EXCUSES`. A rule that
rests on a name takes it from `Guess`, and also checks the data.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import CURRENT_VALUE, Action, Effect, EffectKind
from celery_proof.proof.compare.changes import are_equal
from celery_proof.proof.compare.claims import Write, list_column_writes, name_key
from celery_proof.proof.compare.content import mentions_new_failure
from celery_proof.proof.judge.fallbacks import has_certain_record, has_doubtful_record
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import Deviation, EffectDifference
from celery_proof.proof.model.recording import RELAY, WEB, OwnedEffect, Site, is_ignored, list_effects
from comun.i18n.language import N_


def has_left_work(effects: Iterable[OwnedEffect], analysis: Analysis) -> bool:
    """Return whether some effects include work that a failed request must not leave: a charge, but no stray file."""
    return not all(find_leftover_rule(owned, analysis) for owned in list_changes(effects, analysis))


class Excuse:
    """A reason why something is no harm. A rule answers one or more of these questions."""

    code: str  # stored in diagnoses
    title: str
    is_guess = False  # it rests on a name, so the terminal lists it too, and `[app] treat_as` overrules it
    ignored_effects: tuple[str, ...] = ()  # never compared and never made to fail, as with `[app] ignore_effects`

    def covers(self, difference: EffectDifference, analysis: Analysis) -> bool:
        """Return whether a missing, repeated or doubtful effect is harmless. For SQL, it has at most one column."""
        return False

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        """Return whether a write is no work, so that a request which stops after it has done nothing."""
        return False

    def may_remain(self, owned: OwnedEffect, analysis: Analysis) -> bool:
        """Return whether a request that fails visibly may leave an effect behind, without being half done."""
        return False

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        """Return whether this is why the comparison passed over an extra effect. That only puts it on the page."""
        return is_ignored(effect.kind, effect.target, self.ignored_effects)


class IgnoredByFile(Excuse):
    """The experiment file has `ignore_effects = ["sql audit"]`, and a second run adds another row to `audit`."""

    code = "ignored"
    title = N_("un efecto de `[app] ignore_effects`")

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return is_ignored(effect.kind, effect.target, analysis.ignored_effects)


class Session(Excuse):
    """Django saves the session after the view, outside its transaction. A crash before that loses no work."""

    code = "session"
    title = N_("la sesión de Django")
    ignored_effects = ("sql django_session",)


class Cache(Excuse):
    """A task calls Django's `cache.set`, or `setex` under `except RedisError: pass`, twice or never."""

    code = "cache"
    title = N_("una caché")

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        return write.effect.action is Action.CACHE

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return effect.action is Action.CACHE


class DisposableKey(Excuse):
    """A view runs `INCR ratelimit:17`, and dies. `INCRBY cache:balance 50` is work, unless that key expires."""

    code = "disposable_key"
    title = N_("una clave de caché o de un límite de peticiones")
    is_guess = True

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        """Return whether a key is both named and used like a cache or a rate limit."""
        effect = write.effect
        if effect.kind is not EffectKind.REDIS or not Guess.DISPOSABLE_KEY.fits(effect.target):
            return False
        if effect.action is not Action.ADD:  # such as `SET` or `DEL`
            return True
        counts_one = "INCR" in effect.target and _adds_one(effect)
        if counts_one and not Guess.AMOUNT.fits(effect.target):
            return True
        # Any other addition needs a key that expires. A crash may come before the `EXPIRE`, so look at the baselines.
        usual = [other for baseline in analysis.baselines for _owner, other in baseline.effects]
        expiring_keys = {name_key(other) for other in usual if other.expiry}
        return name_key(effect) in expiring_keys


class RecordedFailure(Excuse):
    """A handler sets `state = 'failed'` or `failed_at = now()`. That is no repeat, and its row is not half done."""

    code = "recorded_failure"
    title = N_("el registro de un fallo, y la fila que marca como fallida")

    @classmethod
    def is_record(cls, effect: Effect, declared: Declarations, *, is_lasting: bool) -> bool:
        """Return whether a handler's effect reports the failure. `is_lasting` says that it left a change that stays."""
        is_message_or_cache = not effect.kind.is_store or effect.action is Action.CACHE
        if is_message_or_cache:
            # It needs a word such as `failed`, unless it counts as a cache only because its errors are ignored.
            return effect.is_best_effort or mentions_new_failure(effect, usual=())
        if effect.action is Action.REMOVE:  # a clean-up
            return False

        # A column's name counts only if it got a value, unlike `error = NULL`, and `treat_as` does not call it work.
        writes = list_column_writes(effect)
        filled = [write for write in writes if NULL not in write.value]
        candidates = [write for write in filled if not declared.is_work_column(write.table, write.column)]
        if any(Guess.FAILURE.fits(write.column) for write in candidates):  # `failed_at = now()`
            return True
        if any(AttemptCounter.is_counter(write) for write in candidates):  # `attempts = attempts + 1`
            return True
        has_other_columns = len(candidates) < len(writes)
        if has_other_columns and all(write.is_stamp for write in candidates):  # the rest is at most `updated_at`
            return False
        return is_lasting  # any other value counts if it stays, such as `state = 'bounced'`

    def may_remain(self, owned: OwnedEffect, analysis: Analysis) -> bool:
        """Return whether an effect wrote only rows that a handler has marked as failed."""
        failed_rows = {change.row for record in analysis.handling.records for change in record.changes or ()}
        rows = {change.row for change in owned.effect.changes or ()}
        return bool(rows) and rows <= failed_rows

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return effect in analysis.handling.records and has_certain_record(analysis)


class PresumedRecord(Excuse):
    """A task catches an error and stores `status = 'bounced'`. Nothing in that says "failed", so it is only a guess."""

    code = "presumed_record"
    title = N_("un valor que se tomó por el registro de un fallo, y puede ser un valor de respaldo")
    is_guess = True

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return effect in analysis.handling.records and not has_doubtful_record(analysis)


class ErrorHandler(Excuse):
    """A handler sends an alert. Or it deletes a row, so that the retry which adds it again makes no duplicate."""

    code = "error_handler"
    title = N_("lo que hace o deshace un manejador de errores")

    def covers(self, difference: EffectDifference, analysis: Analysis) -> bool:
        """Return whether a handler made up for a difference, as by deleting a duplicate. Missing work never counts."""
        return difference.deviation is not Deviation.MISSING and difference.where in analysis.handling.compensated

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return effect in analysis.handling.effects


class Timestamp(Excuse):
    """A second run only renews `updated_at`, or a view only sets `last_seen` before it dies."""

    code = "timestamp"
    title = N_("una marca de tiempo")

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        """Return whether a write stores nothing but the present time."""
        if write.row:
            return write.is_stamp
        effect = write.effect
        is_update = effect.kind is EffectKind.SQL and effect.action is Action.SET
        if not is_update:
            return False
        # An agent that reads no rows leaves timestamps out of the values, so none remain.
        return effect.changes is None and not effect.values

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        """Return whether an effect wrote only the present time, which is recorded as an empty value."""
        writes = list_column_writes(effect)
        return bool(writes) and not any(write.value for write in writes)


class AttemptCounter(Excuse):
    """After an error, a retry runs `attempts = attempts + 1` again, or adds its row to `delivery_attempts`.

    A column, a key or a log must be named for attempts, and grow by one for each. `quiz_attempt.score` has the name
    only in its table, and `retries = retries + 10` grows by more. Both are harm.
    """

    code = "attempt_counter"
    title = N_("tras un error, un contador o un registro de intentos")
    is_guess = True

    def covers(self, difference: EffectDifference, analysis: Analysis) -> bool:
        return bool(analysis.point.fault) and self.counts_attempts(difference, analysis)

    def counts_attempts(self, difference: EffectDifference, analysis: Analysis) -> bool:
        """Return whether a repeat only counts or logs another attempt. After a crash, that is a low harm."""
        is_repeated_write = difference.deviation is Deviation.REPEATED and difference.kind.is_store
        if not is_repeated_write:
            return False
        effects = analysis.list_effects_of(difference)
        if not effects or _is_declared_work(difference, analysis):
            return False
        if difference.kind is EffectKind.REDIS:  # a key: `INCR attempts:17`
            return all(map(self._is_named_key, effects)) and self._are_counting_keys(effects)
        if writes := list_repeated_writes(difference, analysis):  # a column: `attempts = attempts + 1`
            is_work = any(analysis.declared.is_work_column(write.table, write.column) for write in writes)
            return not is_work and all(map(self.is_counter, writes))

        # A log, such as the table `delivery_attempts`, may get one more entry for each retry.
        name = get_difference_name(difference)
        is_log = self._is_named_log(name) and all(_adds_one_entry(effect, name) for effect in effects)
        extra_entries = difference.count - difference.expected
        return is_log and extra_entries <= self._count_retries(difference, analysis)

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        return bool(analysis.point.fault) and self.is_counter(write)

    @classmethod
    def is_counter(cls, write: Write) -> bool:
        """Return whether a column counts an attempt, or describes one, as `next_retry_at` does."""
        row = write.row
        if row is None:
            return False
        is_count_in_table = cls._is_named_for_attempts(row.table) and Guess.COUNT.fits(write.column)
        if not (cls._is_named_for_attempts(write.column) or is_count_in_table):
            return False
        if row.before is None or row.unit_steps is None:  # a first value, or an agent that records no steps
            return True
        is_time = len(write.value) != 1  # any other value has exactly one digest
        if is_time:
            return True
        is_number = write.column in row.steps
        if not is_number and Guess.ATTEMPT_DETAIL.fits(write.column):  # `last_attempt_error`
            return True
        expected_step = -1 if Guess.COUNTDOWN.fits(write.column) else 1  # `retries_left` counts down
        return row.unit_steps.get(write.column) == expected_step

    @classmethod
    def _is_named_for_attempts(cls, name: str) -> bool:
        """Return whether a name stands for attempts. `attempt_score` and `quiz_attempt:*:score` stand for a score."""
        return Guess.ATTEMPT.fits(name) and not Guess.AMOUNT.fits(name)

    @classmethod
    def _is_named_log(cls, name: str) -> bool:
        """Return whether a name stands for a log of attempts, as `delivery_attempts` does."""
        return cls._is_named_for_attempts(name) and Guess.ATTEMPT_LOG.fits(name)

    @classmethod
    def _is_named_key(cls, effect: Effect) -> bool:
        """Return whether a Redis key or its field is named for attempts. A list or a stream needs a log's name."""
        if effect.target.startswith(("LPUSH", "RPUSH", "XADD")):
            return cls._is_named_log(effect.target)
        return cls._is_named_for_attempts(f"{effect.target}:{effect.hash_field}")

    @staticmethod
    def _are_counting_keys(effects: Sequence[Effect]) -> bool:
        """Return whether each write to Redis adds one, or stores the number after the previous write's."""
        if all(map(_adds_one, effects)):
            return True
        by_key = sorted(effects, key=lambda effect: effect.item)
        pairs = [(earlier, later) for earlier, later in pairwise(by_key) if earlier.item == later.item]
        return bool(pairs) and all(_stores_next_number(earlier, later) for earlier, later in pairs)

    @staticmethod
    def _count_retries(difference: EffectDifference, analysis: Analysis) -> int:
        """Return the most retries that the trial shows: by its errors, its task's runs, or any one mail or call.

        A task that runs once more may repeat a loop of three calls, and rightly log three more attempts.
        """
        point = analysis.point
        failures = analysis.evidence.failed_attempts
        extra_attempts = analysis.count_surplus()
        failed_without_effect = point.fault and not point.fault.loses_answer
        if point.effect and failed_without_effect:  # a refused call is an attempt too
            extra_attempts[Site(analysis.victim, point.effect.site)] += failures
        calls = {owned.site for owned in analysis.effects if owned.effect.kind in (EffectKind.HTTP, EffectKind.MAIL)}
        call_retries = max((extra_attempts[site] for site in calls), default=0)
        return max(failures, analysis.extra_runs[difference.task], call_retries)


class ExpiringLock(Excuse):
    """A task takes a lock with `ex=60`, and fails before it releases it. The lock goes away by itself."""

    code = "expiring_lock"
    title = N_("un bloqueo que caduca")

    def may_remain(self, owned: OwnedEffect, analysis: Analysis) -> bool:
        return bool(owned.effect.expiry) and owned in analysis.handling.held_claims


class StrayFile(Excuse):
    """Django saves an upload, and dies before it commits the row. A file that existed before is no stray."""

    code = "stray_file"
    title = N_("un archivo suelto")

    def may_remain(self, owned: OwnedEffect, analysis: Analysis) -> bool:
        """Return whether an effect is part of an unfinished upload, or a view's write to a file that it created."""
        if owned.effect.kind is EffectKind.HTTP:  # the parts of an upload that was never completed
            return owned.effect.is_new
        if owned.owner is not WEB or owned.effect.kind is not EffectKind.FILE:
            return False
        first_write = next(effect for _owner, effect in analysis.effects if effect.item == owned.effect.item)
        return first_write.is_new


class ChildProcess(Excuse):
    """A task runs `ffmpeg` once, and a later call fails. What the child did is then not in question."""

    code = "child_process"
    title = N_("tras un error, un proceso hijo que no se repitió")

    def covers(self, difference: EffectDifference, analysis: Analysis) -> bool:
        """Return whether, after an error, it does not matter what a child process did unseen."""
        if not analysis.point.fault or difference.kind is not EffectKind.PROCESS:
            return False
        started = analysis.list_effects_of(difference)
        usual = analysis.list_usual_effects_of(difference)
        # Only a short-lived child can be made to fail. The uses of any other cannot be counted.
        is_short_lived = all(effect.extra_faults for effect in (*started, *usual))
        if not is_short_lived:
            return False
        if len(started) > len(usual):  # it ran again, and may have repeated its work
            return False
        is_complete = len(started) == len(usual) and not analysis.own_missing
        if is_complete or analysis.handling.records:
            return True
        was_cut_short = any(effect.site == analysis.failed_effect.site for effect in started)
        if was_cut_short and analysis.evidence.is_single_error:
            return False  # a child that timed out may have done its work all the same
        return bool(analysis.evidence.failure)  # a visible failure explains the missing work


class UnansweredRequest(Excuse):
    """The web server dies before its first commit. The client sees that, so the request owes no effects."""

    code = "unanswered"
    title = N_("lo que falta de una petición sin respuesta ni efectos")

    def covers(self, difference: EffectDifference, analysis: Analysis) -> bool:
        """Return whether a difference belongs to a request that got no response and left no work."""
        observation = analysis.evidence.observation
        if observation is None or not analysis.evidence.is_unanswered:
            return False
        if has_left_work(analysis.effects, analysis):
            return False
        if difference.deviation is not Deviation.UNSEEN:
            return True
        # A call that the agent cannot inspect may have changed something, if it began before the crash.
        begun = list_effects(observation.operations[: observation.operations_before_fault])
        return all(effect.where != difference.where for effect in begun)


class IdempotentCall(Excuse):
    """A retry sends its `POST` again with the same `Idempotency-Key`. The proof trusts the service to honour it."""

    code = "idempotent_call"
    title = N_("una llamada idempotente")

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return effect.kind is EffectKind.HTTP and effect.action in (Action.SET, Action.REMOVE)


class SameData(Excuse):
    """A second run sets `state = 'paid'` again, or takes and releases its lock again. The data ends the same."""

    code = "same_data"
    title = N_("una escritura que deja los mismos datos")

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        """Return whether a write is an `UPDATE` that changed no column."""
        effect = write.effect
        is_update = effect.action is Action.SET and _only_updates_rows(effect)
        return is_update and not list_column_writes(effect)

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return effect.kind.is_store


# If several rules fit, the page names the first.
EXCUSES: tuple[Excuse, ...] = (
    IgnoredByFile(),
    Session(),
    Cache(),
    DisposableKey(),
    RecordedFailure(),
    PresumedRecord(),
    ErrorHandler(),
    Timestamp(),
    AttemptCounter(),
    ExpiringLock(),
    StrayFile(),
    ChildProcess(),
    UnansweredRequest(),
    IdempotentCall(),
    SameData(),
)
ALWAYS_IGNORED = tuple(entry for rule in EXCUSES for entry in rule.ignored_effects)


def list_repeated_writes(difference: EffectDifference, analysis: Analysis) -> list[Write]:
    """Return each write of a line to the column that it repeated; none if the difference is about no column."""
    writes = list_column_writes(*analysis.list_effects_of(difference))
    return [write for write in writes if write.name in difference.changed]


def get_difference_name(difference: EffectDifference) -> str:
    """Return the first `table.column` that a difference is about, or else its target."""
    return difference.changed[0] if difference.changed else difference.target


def _is_declared_work(effect: Effect | EffectDifference, analysis: Analysis) -> bool:
    """Return whether `[app] treat_as` says that an effect matters, whatever its name suggests."""
    return analysis.declared.find_treatment(effect.kind, effect.target) in ("work", "payment")


def find_bookkeeping_rule(write: Write, analysis: Analysis) -> Excuse | None:
    """Return the first rule by which a write is mere bookkeeping; None if it is work."""
    is_work_column = analysis.declared.is_work_column(write.table, write.column)
    is_declared_work = is_work_column or _is_declared_work(write.effect, analysis)
    for rule in EXCUSES:
        if rule.is_guess and is_declared_work:  # `treat_as` overrules a guess from a name
            continue
        if rule.is_bookkeeping(write, analysis):
            return rule

    # A whole `UPDATE` is bookkeeping if each column is, as in `SET attempts = attempts + 1, updated_at = now()`.
    is_whole_update = write.row is None and _only_updates_rows(write.effect)
    if not is_whole_update:
        return None
    column_rules = [find_bookkeeping_rule(column, analysis) for column in list_column_writes(write.effect)]
    if column_rules and all(column_rules):
        return column_rules[0]
    return None


def list_changes(effects: Iterable[OwnedEffect], analysis: Analysis) -> list[OwnedEffect]:
    """Return those of some effects that are known to be more than bookkeeping."""
    seen = [owned for owned in effects if owned.owner is not RELAY and owned.effect.kind.is_seen]
    return [owned for owned in seen if not find_bookkeeping_rule(Write(owned.effect), analysis)]


def find_leftover_rule(owned: OwnedEffect, analysis: Analysis) -> Excuse | None:
    return next((rule for rule in EXCUSES if rule.may_remain(owned, analysis)), None)


def _only_updates_rows(effect: Effect) -> bool:
    """Return whether all of a statement's rows are known, and it inserted and deleted none."""
    if effect.action is Action.UNSURE:
        return False
    if effect.changes is None or effect.unread:
        return False
    return all(row.before and row.after is not None for row in effect.changes)


def _adds_one_entry(effect: Effect, table: str) -> bool:
    """Return whether an effect inserts one row into a table, or appends once to a file."""
    if rows := [row for row in effect.changes or () if row.table == table]:
        return len(rows) == 1 and rows[0].before is None
    is_increment = not all(effect.values.values())  # the database computes the value of `n = n + 10`
    if is_increment:
        return False
    return effect.action is Action.ADD and effect.rows == 1


def _adds_one(effect: Effect) -> bool:
    """Return whether a write to Redis adds exactly one. Stored evidence that does not say is trusted."""
    return effect.counts_from is None or CURRENT_VALUE in effect.counts_from


def _stores_next_number(earlier: Effect, later: Effect) -> bool:
    """Return whether each field that a write to Redis changes is one more than the earlier write left."""
    if later.action is not Action.SET:
        return False
    old_values = [value for name, value in earlier.values.items() if not are_equal(value, later.values.get(name, ()))]
    new_values_less_one = later.counts_from or ()
    return all(are_equal(value, new_values_less_one) for value in old_values)
