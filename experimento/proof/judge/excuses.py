"""Every rule by which the judge sets an effect aside. The page of a diagnosis lists what each one did.

To add a rule, write a subclass of `Excuse` with an example in its docstring, and put it in `EXCUSES`. A rule that
rests on a name takes it from `Guess`, and also checks the data.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import pairwise

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import CURRENT_VALUE, Action, Effect, EffectKind
from comun.i18n.language import N_
from experimento.proof.compare.changes import are_equal
from experimento.proof.compare.claims import Write, list_column_writes, name_key
from experimento.proof.compare.content import mentions_new_failure
from experimento.proof.judge.fallbacks import has_certain_record, has_doubtful_record
from experimento.proof.judge.model import Analysis
from experimento.proof.model.declarations import Declarations
from experimento.proof.model.names import Guess
from experimento.proof.model.points import Deviation, EffectDifference
from experimento.proof.model.recording import RELAY, WEB, OwnedEffect, Site, is_ignored, list_effects
from experimento.proof.model.row import ExcusedEffect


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
        effect = write.effect
        if effect.kind is not EffectKind.REDIS or not Guess.DISPOSABLE_KEY.fits(effect.target):
            return False
        is_counter = "INCR" in effect.target and _adds_one(effect) and not Guess.AMOUNT.fits(effect.target)
        if is_counter or effect.action is not Action.ADD:
            return True
        # A crash may come before the `EXPIRE`, so look at a whole request.
        usual = [other for baseline in analysis.baselines for _owner, other in baseline.effects]
        return any(other.expiry and name_key(other) == name_key(effect) for other in usual)


class RecordedFailure(Excuse):
    """A handler sets `state = 'failed'` or `failed_at = now()`. That is no repeat, and its row is not half done."""

    code = "recorded_failure"
    title = N_("el registro de un fallo, y la fila que marca como fallida")

    @classmethod
    def is_record(cls, effect: Effect, declared: Declarations, *, is_lasting: bool) -> bool:
        """Return whether a handler's effect tells of the failure. A clean-up does not, nor does `error = NULL`."""
        if not effect.kind.is_store or effect.action is Action.CACHE:
            return effect.is_best_effort or mentions_new_failure(effect, usual=())
        if effect.action is Action.REMOVE:
            return False
        writes = [write for write in list_column_writes(effect) if NULL not in write.value]
        undeclared = [write for write in writes if not declared.is_work_column(write.table, write.column)]
        if any(Guess.FAILURE.fits(write.column) or AttemptCounter.is_counter(write) for write in undeclared):
            return True
        is_declared_work = undeclared != writes and all(write.is_stamp for write in undeclared)
        return is_lasting and not is_declared_work

    def may_remain(self, owned: OwnedEffect, analysis: Analysis) -> bool:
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
        return difference.deviation is not Deviation.MISSING and difference.where in analysis.handling.compensated

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
        return effect in analysis.handling.effects


class Timestamp(Excuse):
    """A second run only renews `updated_at`, or a view only sets `last_seen` before it dies."""

    code = "timestamp"
    title = N_("una marca de tiempo")

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        if write.row:
            return write.is_stamp
        effect = write.effect  # an agent that reads no rows leaves timestamps out of the values
        is_unread_update = effect.kind is EffectKind.SQL and effect.action is Action.SET and effect.changes is None
        return is_unread_update and not effect.values

    def explains(self, effect: Effect, analysis: Analysis) -> bool:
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
        effects = analysis.list_effects_of(difference)
        is_repeat = difference.deviation is Deviation.REPEATED and difference.kind.is_store
        if not (is_repeat and effects) or _is_declared_work(difference, analysis):
            return False
        if difference.kind is EffectKind.REDIS:
            return all(map(self._is_named_key, effects)) and self._are_counting_keys(effects)
        if writes := list_repeated_writes(difference, analysis):
            return all(map(self.is_counter, writes))
        name = _get_name(difference)
        is_log = self._is_named_log(name) and all(_adds_one_entry(effect, name) for effect in effects)
        return is_log and difference.count - difference.expected <= self._count_retries(difference, analysis)

    def is_bookkeeping(self, write: Write, analysis: Analysis) -> bool:
        return bool(analysis.point.fault) and self.is_counter(write)

    @classmethod
    def is_counter(cls, write: Write) -> bool:
        """Return whether a column counts an attempt, or describes one, as `next_retry_at` does."""
        row = write.row
        if row is None:
            return False
        is_count_in_table = cls._is_named(row.table) and Guess.COUNT.fits(write.column)
        if not (cls._is_named(write.column) or is_count_in_table):
            return False
        if row.before is None or row.unit_steps is None:  # a first value, or an agent that records no steps
            return True
        is_time = len(write.value) != 1
        is_detail = write.column not in row.steps and Guess.ATTEMPT_DETAIL.fits(write.column)
        step = -1 if Guess.COUNTDOWN.fits(write.column) else 1
        return is_time or is_detail or row.unit_steps.get(write.column) == step

    @classmethod
    def _is_named(cls, name: str) -> bool:
        """`attempt_score` and `quiz_attempt:*:score` are named for a score."""
        return Guess.ATTEMPT.fits(name) and not Guess.AMOUNT.fits(name)

    @classmethod
    def _is_named_log(cls, name: str) -> bool:
        return cls._is_named(name) and Guess.ATTEMPT_LOG.fits(name)

    @classmethod
    def _is_named_key(cls, effect: Effect) -> bool:
        if effect.target.startswith(("LPUSH", "RPUSH", "XADD")):
            return cls._is_named_log(effect.target)
        return cls._is_named(f"{effect.target}:{effect.hash_field}")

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
        """Return how often a task, or one of its calls, was tried again. A loop of three calls may log three rows."""
        point = analysis.point
        failures = analysis.evidence.failed_attempts
        surplus = analysis.count_surplus()
        if point.effect and point.fault and not point.fault.loses_answer:  # those attempts had no effect
            surplus[Site(analysis.victim, point.effect.site)] += failures
        calls = {owned.site for owned in analysis.effects if owned.effect.kind in (EffectKind.HTTP, EffectKind.MAIL)}
        return max(failures, analysis.extra_runs[difference.task], *(surplus[site] for site in calls))


class ExpiringLock(Excuse):
    """A task takes a lock with `ex=60`, and fails before it releases it. The lock goes away by itself."""

    code = "expiring_lock"
    title = N_("un bloqueo que caduca")

    def may_remain(self, owned: OwnedEffect, analysis: Analysis) -> bool:
        return bool(owned.effect.expiry) and owned in analysis.handling.locks


class StrayFile(Excuse):
    """Django saves an upload, and dies before it commits the row. A file that existed before is no stray."""

    code = "stray_file"
    title = N_("un archivo suelto")

    def may_remain(self, owned: OwnedEffect, analysis: Analysis) -> bool:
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
        if not analysis.point.fault or difference.kind is not EffectKind.PROCESS:
            return False
        started = analysis.list_effects_of(difference)
        usual = analysis.list_usual_effects_of(difference)
        is_long_lived = not all(effect.extra_faults for effect in (*started, *usual))  # so its uses are not counted
        if is_long_lived or len(started) > len(usual):
            return False
        is_complete = len(started) == len(usual) and not analysis.own_missing
        # A child that timed out may have done its work all the same.
        is_cut_short = any(effect.site == analysis.failed_effect.site for effect in started)
        is_open = is_cut_short and analysis.evidence.is_single_error
        has_failed = bool(analysis.evidence.failure) and not is_open
        return is_complete or has_failed or bool(analysis.handling.records)


class UnansweredRequest(Excuse):
    """The web server dies before its first commit. The client sees that, so the request owes no effects."""

    code = "unanswered"
    title = N_("lo que falta de una petición sin respuesta ni efectos")

    def covers(self, difference: EffectDifference, analysis: Analysis) -> bool:
        observation = analysis.evidence.observation
        if not (observation and analysis.evidence.is_unanswered) or has_left_work(analysis.effects, analysis):
            return False
        # A call that the agent cannot inspect may have changed something, if it began before the crash.
        begun = list_effects(observation.operations[: observation.operations_before_fault])
        return difference.deviation is not Deviation.UNSEEN or all(effect.where != difference.where for effect in begun)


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
        effect = write.effect
        return effect.action is Action.SET and _only_updates_rows(effect) and not list_column_writes(effect)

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


def excuse_differences(analysis: Analysis) -> Analysis:
    """Move the differences that the rules cover to `excused`. Each column of a statement may have its own rule."""
    differences = []
    excused = list(analysis.excused)
    covered_repeats = set()
    open_names = set()
    for difference in analysis.differences:
        for part in [replace(difference, changed=(name,)) for name in difference.changed] or [difference]:
            rule = next((rule for rule in EXCUSES if rule.covers(part, analysis)), None)
            if rule is None:
                differences.append(difference)
                open_names.add(_get_name(part))
                continue
            excused.append(ExcusedEffect(rule.code, part.kind, part.target, part.where, part.own_line, part.changed))
            if part.deviation is Deviation.REPEATED:
                covered_repeats.add(_get_name(part))
    if covered_repeats:  # a new row may copy an excused counter, as into `receipts.attempt`
        writes = [write for write in analysis.claims.writes if write.value]
        covered_repeats |= {write.name for write in writes if find_bookkeeping_rule(write, analysis)}
    return replace(
        analysis,
        differences=list(dict.fromkeys(differences)),
        excused=excused,
        excused_names=covered_repeats - open_names,
    )


def list_repeated_writes(difference: EffectDifference, analysis: Analysis) -> list[Write]:
    """Return each write of a line to the column that it repeated; none if the difference is about no column."""
    writes = list_column_writes(*analysis.list_effects_of(difference))
    return [write for write in writes if write.name in difference.changed]


def _get_name(difference: EffectDifference) -> str:
    return difference.changed[0] if difference.changed else difference.target


def _is_declared_work(effect: Effect | EffectDifference, analysis: Analysis) -> bool:
    return analysis.declared.find_treatment(effect.kind, effect.target) in ("work", "payment")


def find_bookkeeping_rule(write: Write, analysis: Analysis) -> Excuse | None:
    """Return the rule by which a write is no work. An update is none if that holds for each of its columns."""
    may_guess = not _is_declared_work(write.effect, analysis)
    allowed_rules = (rule for rule in EXCUSES if may_guess or not rule.is_guess)
    rule = next((rule for rule in allowed_rules if rule.is_bookkeeping(write, analysis)), None)
    if rule or write.row or not _only_updates_rows(write.effect):
        return rule
    rules = [find_bookkeeping_rule(cell, analysis) for cell in list_column_writes(write.effect)]
    return rules[0] if rules and all(rules) else None


def list_changes(effects: Iterable[OwnedEffect], analysis: Analysis) -> list[OwnedEffect]:
    """Return those of some effects that are known to be more than bookkeeping."""
    seen = [owned for owned in effects if owned.owner is not RELAY and owned.effect.kind.is_seen]
    return [owned for owned in seen if not find_bookkeeping_rule(Write(owned.effect), analysis)]


def has_left_work(effects: Iterable[OwnedEffect], analysis: Analysis) -> bool:
    """Return whether a request that failed visibly is half done with these effects."""
    return not all(_find_leftover_rule(owned, analysis) for owned in list_changes(effects, analysis))


def list_excused(analysis: Analysis) -> list[ExcusedEffect]:
    """Return all that the rules set aside: differences, what a failed request left, and what was never compared."""
    pairs = [(_find_explaining_rule(effect, analysis), effect) for effect in _list_passed_over(analysis)]
    if analysis.evidence.is_unanswered or (analysis.evidence.failure and analysis.own_missing):
        for owned in analysis.effects:
            if owned.effect.action is Action.CACHE:
                pairs.append((_find_explaining_rule(owned.effect, analysis), owned.effect))
            elif owned.owner == analysis.victim:
                rule = find_bookkeeping_rule(Write(owned.effect), analysis) or _find_leftover_rule(owned, analysis)
                pairs.append((rule, owned.effect))
    excused = [
        ExcusedEffect(rule.code, effect.kind, effect.target, effect.where, effect.own_line)
        for rule, effect in pairs
        if rule
    ]
    return list(dict.fromkeys([*analysis.excused, *excused]))


def _list_passed_over(analysis: Analysis) -> list[Effect]:
    """Return the handlers' effects, the writes to a cache that differ, and the extra effects without a difference."""
    differing = {*map(_locate, analysis.differences), *map(_locate, analysis.excused)}
    last_effects = {owned.site: owned.effect for owned in analysis.effects}
    extra = [last_effects[site] for site in analysis.count_surplus() if site.owner is not RELAY]
    usual = [owned for baseline in analysis.baselines for owned in baseline.effects]
    absent = [owned.effect for owned in usual if owned.site not in last_effects]
    return [
        *analysis.handling.effects,
        *(effect for effect in extra if effect.action is Action.CACHE or _locate(effect) not in differing),
        *(effect for effect in absent if effect.action is Action.CACHE),
    ]


def _locate(effect: Effect | EffectDifference | ExcusedEffect) -> tuple[EffectKind, str, str]:
    return effect.kind, effect.where, effect.own_line


def _find_explaining_rule(effect: Effect, analysis: Analysis) -> Excuse | None:
    return next((rule for rule in EXCUSES if rule.explains(effect, analysis)), None)


def _find_leftover_rule(owned: OwnedEffect, analysis: Analysis) -> Excuse | None:
    return next((rule for rule in EXCUSES if rule.may_remain(owned, analysis)), None)


def _only_updates_rows(effect: Effect) -> bool:
    if effect.changes is None or effect.unread or effect.action is Action.UNSURE:
        return False
    return all(row.before and row.after is not None for row in effect.changes)


def _adds_one_entry(effect: Effect, table: str) -> bool:
    """Return whether an effect inserts one row into a table, or appends once to a file."""
    if rows := [row for row in effect.changes or () if row.table == table]:
        return len(rows) == 1 and rows[0].before is None
    is_increment = not all(effect.values.values())  # the database computes the value of `n = n + 10`
    return effect.action is Action.ADD and effect.rows == 1 and not is_increment


def _adds_one(effect: Effect) -> bool:
    """Return whether a write to Redis adds exactly one. An agent before 1.9 does not say, and is trusted."""
    return effect.counts_from is None or CURRENT_VALUE in effect.counts_from


def _stores_next_number(earlier: Effect, later: Effect) -> bool:
    """Return whether each field that a write to Redis changes is one more than the earlier write left."""
    replaced = [value for name, value in earlier.values.items() if not are_equal(value, later.values.get(name, ()))]
    return later.action is Action.SET and all(are_equal(value, later.counts_from or ()) for value in replaced)
