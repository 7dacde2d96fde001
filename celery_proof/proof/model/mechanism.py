"""How the application's code came to do a harm, and the one table that gives the remedy for that."""

from enum import Enum

from celery_accounting.effects.record import EffectKind
from experimento.causes import effects, errors, overlaps, uncommitted
from experimento.causes.model import NARROW_FALLBACK, Advice


class Mechanism(Enum):
    """A fact about a harm. Severity, grouping and `[[accept]]` may read it, but only a report reads its `advice`.

    The first column is its stored code, and never changes. Diagnoses up to release 1.6 have that code as their remedy.
    """

    # Work that is repeated.
    EXPIRED_MARK = "outlast_wait", errors.OUTLAST_WAIT  # the key that says `done` was gone by the second run
    RESTARTED_BATCH = "mark_each_item", effects.MARK_EACH_ITEM
    RESTARTED_BODY = "task_per_effect", errors.TASK_PER_EFFECT  # a retry repeats what came before the error
    SECOND_MESSAGE = "skip_second_message", errors.SKIP_SECOND_MESSAGE  # the task was published twice
    RETRIED_CALL = "keep_key", errors.KEEP_KEY  # without an idempotency key, or with a new one
    MOVED_UPLOAD = "keep_address", errors.KEEP_ADDRESS  # each attempt has another address
    FAILOVER = "narrow_fallback", NARROW_FALLBACK  # the same line went on to another service
    RETRIED_IN_DOUBT = "narrow_retry", errors.NARROW_RETRY  # the task's last effect lost its answer
    REPEATED_ROW = "unique_key", effects.UNIQUE_KEY
    REPEATED_WRITE = "fixed_name", effects.FIXED_NAME  # to a file or to Redis
    # Work that is repeated or lost, because nothing shows whether it was done.
    CALL_IN_DOUBT = "send_idempotency_key", effects.SEND_IDEMPOTENCY_KEY
    MAIL_IN_DOUBT = "choose_mail", effects.CHOOSE_MAIL
    MAIL_BEFORE_WORK = "separate_mail", errors.SEPARATE_MAIL  # giving up on the mail would strand the rest
    # Work that stops between two effects.
    SPLIT_WRITES = "one_transaction", effects.ONE_TRANSACTION  # a retry may also repeat the first of them
    LOST_HANDOVER = "outbox", effects.OUTBOX  # a commit without its task, mail or call
    UNFINISHED_VIEW = "defer_to_outbox", errors.DEFER_TO_OUTBOX  # the same, after an error in a view
    EARLY_PUBLICATION = "publish_on_commit", uncommitted.PUBLISH_ON_COMMIT  # a task without its commit
    TOTAL_IN_MEMORY = "add_each_amount", effects.ADD_EACH_AMOUNT
    REMOVED_INPUT = "repair_leftovers", effects.REPAIR_LEFTOVERS  # the next run fails, as on a missing file
    STRANDED_BATCH = "continue_batch", errors.CONTINUE_BATCH
    # A claim that turns the work's continuation away.
    DEAD_LOCK_HOLDER = "outlast_lock", effects.OUTLAST_LOCK
    UNRELEASED_CLAIM = "release_on_failure", errors.RELEASE_ON_FAILURE
    UNNOTICED_CLAIM = "name_owner", errors.NAME_OWNER  # the claim itself lost its answer
    LONG_CLAIM = "resume_claim", effects.RESUME_CLAIM  # it lasts too long for a transaction
    EARLY_MARK = "mark_last", errors.MARK_LAST
    CLOSED_BY_SWEEPER = "redo_in_sweeper", errors.REDO_IN_SWEEPER
    # An error that is handled badly.
    SWALLOWED = "surface_error", errors.SURFACE_ERROR
    SWALLOWED_UNDER_CLAIM = "record_failure", errors.RECORD_FAILURE
    SWALLOWED_RECORD = "retry_write", errors.RETRY_WRITE  # of a mail or a call that went out
    SWALLOWED_IN_RECEIVER = "move_out_of_receiver", errors.MOVE_OUT_OF_RECEIVER
    UNRETRIED = "retry_with_key", errors.RETRY_WITH_KEY  # the task raised before any of its work
    UNRETRIED_REST = "retry_safely", errors.RETRY_SAFELY  # the task raised after part of its work
    PARTIAL_FAILURE = "retry_in_handler", errors.RETRY_IN_HANDLER  # it stored `failed` after part of its work
    FAILED_HANDLER = "fix_handler", errors.FIX_HANDLER
    UNSENT_RETRY = "publish_retry", errors.PUBLISH_RETRY
    EXPIRED_RETRY = "outlast_retries", errors.OUTLAST_RETRIES
    TIME_LIMIT = "end_before_limit", errors.END_BEFORE_LIMIT
    # Two runs at once.
    UNLOCKED_CHECK = "lock_before_check", overlaps.LOCK_BEFORE_CHECK
    RACY_LOCK = "lock_atomically", overlaps.LOCK_ATOMICALLY
    FOREIGN_RELEASE = "release_own_lock", overlaps.RELEASE_OWN_LOCK
    LOST_UPDATE = "update_in_place", overlaps.UPDATE_IN_PLACE
    # A task that ends before its view.
    LATE_WRITE = "write_before_publishing", overlaps.WRITE_BEFORE_PUBLISHING

    def __init__(self, code: str, advice: Advice) -> None:
        self.code = code
        self.advice = advice


MECHANISMS = {mechanism.code: mechanism for mechanism in Mechanism}
_OUTSIDE = {EffectKind.MAIL: Mechanism.MAIL_IN_DOUBT, EffectKind.HTTP: Mechanism.CALL_IN_DOUBT}


def classify_repeat(kind: EffectKind) -> Mechanism:
    """Return the mechanism of an effect that a second run repeats, if only its kind is known."""
    if kind in (EffectKind.FILE, EffectKind.REDIS):
        return Mechanism.REPEATED_WRITE
    return _OUTSIDE.get(kind, Mechanism.REPEATED_ROW)


def classify_loss(kind: EffectKind, *, is_web: bool) -> Mechanism:
    """Return the mechanism of a loss, from its first missing effect. Nothing runs a web request again."""
    if kind is EffectKind.PUBLISH or (is_web and kind in _OUTSIDE):
        return Mechanism.LOST_HANDOVER
    return _OUTSIDE.get(kind, Mechanism.SPLIT_WRITES)
