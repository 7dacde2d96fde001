"""The table of all causes. Every other list of causes, remedies and sentences derives from it."""

import re
from collections.abc import Mapping
from enum import Enum

from comun.i18n.language import _
from experimento.causes import (
    acknowledgement,
    chord_body,
    crash_loop,
    crashed,
    deploy,
    discarded,
    duplicates,
    effects,
    errors,
    held,
    misconfigured,
    model,
    no_consumer,
    overlaps,
    redelivery,
    stalled,
    task_error,
    time_limit,
    uncommitted,
    unsent,
    vanished,
)
from experimento.journal.workers import Worker

_CELERY_DOCS = "https://docs.celeryq.dev/en/stable/"
_SETTING = re.compile(r"(?<=`)\w+(?=[` ])")  # at the start of a code span


class Diagnosis(Enum):
    """The cause of a finding, in the order of reports. A member's value is the code of its `cause`."""

    cause: model.Cause

    EARLY_ACK = acknowledgement.EARLY_ACK
    KILLED_CHILD = acknowledgement.KILLED_CHILD
    HELD = held.HELD
    GRACE_EXCEEDED = deploy.GRACE_EXCEEDED
    SIGNAL_SWALLOWED = deploy.SIGNAL_SWALLOWED
    POOL_SIGNALLED = deploy.POOL_SIGNALLED
    COLD_SHUTDOWN = deploy.COLD_SHUTDOWN
    FAULTY_SHUTDOWN = deploy.FAULTY_SHUTDOWN
    ETA_BEYOND_TIMEOUT = redelivery.ETA_BEYOND_TIMEOUT
    RUN_BEYOND_TIMEOUT = redelivery.RUN_BEYOND_TIMEOUT
    CRASH_LOOP = crash_loop.CRASH_LOOP
    CHORD_BODY_UNSENT = chord_body.CHORD_BODY_UNSENT
    NO_CONSUMER = no_consumer.NO_CONSUMER
    STALLED = stalled.STALLED
    POOL_STUCK = stalled.POOL_STUCK
    BACKLOG = stalled.BACKLOG
    UNREGISTERED = discarded.UNREGISTERED
    REFUSED_SERIALIZER = discarded.REFUSED_SERIALIZER
    EXPIRED = discarded.EXPIRED
    TIME_LIMIT = time_limit.TIME_LIMIT
    BROKER_RESTART = vanished.BROKER_RESTART
    POP_GAP = vanished.POP_GAP
    EVICTED = vanished.EVICTED
    REMOVED = vanished.REMOVED  # only a candidate: a purge leaves no trace
    NOT_IDEMPOTENT = duplicates.NOT_IDEMPOTENT
    HALF_DONE = effects.HALF_DONE
    SPLIT_REQUEST = effects.SPLIT_REQUEST
    STALE_LOCK = effects.STALE_LOCK
    BREAKS_LATER_REQUESTS = effects.BREAKS_LATER_REQUESTS
    RETRY_REPEATS = errors.RETRY_REPEATS
    ERROR_SWALLOWED = errors.ERROR_SWALLOWED
    RETRY_SKIPS = errors.RETRY_SKIPS
    STUCK_AFTER_ERROR = errors.STUCK_AFTER_ERROR
    ERROR_HALF_DONE = errors.ERROR_HALF_DONE
    ERROR_UNRETRIED = errors.ERROR_UNRETRIED
    RACE = overlaps.RACE
    LATE_WRITE = overlaps.LATE_WRITE
    UNCOUNTED_REPEAT = crashed.UNCOUNTED_REPEAT
    OTHER_CONTENT = crashed.OTHER_CONTENT
    ONLY_READS = crashed.ONLY_READS
    PUBLISHED_TWICE = duplicates.PUBLISHED_TWICE
    RETRIED_TWICE = duplicates.RETRIED_TWICE
    DOUBLE_SCHEDULE = misconfigured.DOUBLE_SCHEDULE
    PUBLISHED_BEFORE_COMMIT = uncommitted.PUBLISHED_BEFORE_COMMIT
    TASK_ERROR = task_error.TASK_ERROR
    REVOKED = discarded.REVOKED
    STEP_UNSENT = unsent.STEP_UNSENT
    NOT_PUBLISHED = unsent.NOT_PUBLISHED
    NO_EFFECT = unsent.NO_EFFECT
    IGNORED_SETTING = misconfigured.IGNORED_SETTING
    UNDECIDED = model.UNDECIDED  # the finding lists the candidates

    def __new__(cls, cause: model.Cause) -> Diagnosis:
        member = object.__new__(cls)
        member._value_ = cause.code
        member.cause = cause
        return member

    @property
    def title(self) -> str:
        """The translated name of the cause, in lower case."""
        return _(self.cause.title)

    def choose_title(self, *, is_error: bool) -> str:
        """Return the name that suits an injected error, or else the usual one."""
        return _(self.cause.error_title) if is_error and self.cause.error_title else self.title

    @property
    def link(self) -> str:
        """The address of the documentation of the cause; empty if there is none."""
        return self.cause.page and _CELERY_DOCS + self.cause.page

    @property
    def remedy(self) -> Remedy:
        """The remedy for Celery's default settings on Redis. `choose_remedy` adapts it to a worker."""
        return choose_remedy(self, None)


DIAGNOSES = {diagnosis.cause.code: diagnosis for diagnosis in Diagnosis}
FACTS = {code: text for diagnosis in Diagnosis for code, text in diagnosis.cause.evidence.items()}
SETTINGS = {code: text for diagnosis in Diagnosis for code, text in diagnosis.cause.settings.items()}
_ADVICE = {advice.code: advice for diagnosis in Diagnosis for advice in diagnosis.cause.remedies}


class Remedy(Enum):
    """The stored form of an `Advice`: its code is the value, and in capitals the name."""

    vars().update({code.upper(): code for code in _ADVICE})

    @property
    def text(self) -> str:
        """The translated advice."""
        return _(_ADVICE[self.value].text)

    @property
    def price(self) -> str:
        """The translated cost of following the advice."""
        return _(_ADVICE[self.value].price)

    @property
    def runs_task_again(self) -> bool:
        return _ADVICE[self.value].runs_task_again


def respell_settings(text: str, names: Mapping[str, str]) -> str:
    """Write the settings that a text names as an application spells them. `names` is a worker's."""
    return _SETTING.sub(lambda name: names[name[0]] if names.get(name[0], "").isidentifier() else name[0], text)


def choose_remedy(diagnosis: Diagnosis, worker: Worker | None, task: str = "") -> Remedy:
    """Return the remedy that fits a worker's broker and its settings for a task. It names no setting that is on."""
    return Remedy(diagnosis.cause.choose_remedy(worker, task).code)
