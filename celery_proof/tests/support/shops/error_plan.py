"""Choose from a seed an application for `diagnose --errors`.

One seed in four mixes effects and handlers freely. The others have one task, built around one call.
Every eighth seed, from 2, gives that task the next `Recovery`.
"""

import random
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import count
from typing import NamedTuple

from celery_proof.tests.support.shops.plan import EFFECTS, Block, Guard, Handover, Plan, Step, choose, make_plan
from celery_proof.tests.support.shops.tracers import Tracer, choose_tracer

# In seconds. Even the short life outlasts a proof, so no key expires by itself before the truth is read.
SHORT_LIFE, RETRY_DELAY, LONG_LIFE = 1_500, 1_800, 86_400
CALL_TIMEOUT = 30

READS = ("get", "aws_read")
UPLOADS = ("upload", "multipart")
_OVERWRITES = (*UPLOADS, "put_balance", "patch")
_SDK_CALLS = ("aws_read", "multipart", "stripe")  # they raise their own exceptions
_REPEATABLE_CALLS = {"post": 5, "mail": 5}
_CALLS = _REPEATABLE_CALLS | dict.fromkeys((*READS, *_OVERWRITES, "post_with_key", "stripe"), 1.2) | {"child": 4}
_MAX_MIXED_CALLS = 1  # each HTTP call fails in up to eight ways


class Pattern(Enum):
    """What a task does around its call."""

    PLAIN = auto()
    STATUS = auto()  # stores "started", and then "finished"
    MARK_FAILED = auto()  # the same, and "failed" after an error
    FAILED_IN_JSON = auto()  # the same inside a JSON column
    FAILED_BY_TASK = auto()  # a later task stores "failed"
    FAILED_IN_REDIS = auto()
    PROGRESS = auto()  # one helper publishes "started", and then "finished" or "failed"
    DONE_MARK = auto()  # skips the call if a key exists, and sets the key after the call
    LOCK = auto()  # a key that only a successful run deletes
    LEASE = auto()  # the same with a time in a row
    CACHE = auto()  # a best-effort `setex`
    CACHE_AS_GUARD = auto()  # a done mark that is such a `setex`

    @property
    def expires(self) -> bool:
        return self in (Pattern.DONE_MARK, Pattern.LOCK, Pattern.LEASE, Pattern.CACHE_AS_GUARD)

    @property
    def has_status(self) -> bool:
        return self in (Pattern.STATUS, Pattern.MARK_FAILED, Pattern.FAILED_IN_JSON, Pattern.FAILED_BY_TASK)


# A retry would really publish "started" twice, and would race with the task that stores "failed".
_NEVER_RETRIED = (Pattern.PROGRESS, Pattern.FAILED_BY_TASK)


class Recovery(Enum):
    """A handler that goes on without the failed call, or one that means to store "failed" and fails itself."""

    SECOND_PROVIDER = auto()  # charges the order elsewhere
    NO_ROLLBACK = auto()  # uses SQLAlchemy's session after a failed commit
    PLAIN_MAIL = auto()  # sends the mail again, without its HTML
    BROKEN_ATOMIC = auto()  # writes in a transaction that Django has marked for rollback
    ALERT = auto()  # only reports the failure to another address
    OWN_BUG = auto()  # reads an attribute that the error lacks
    LOG = auto()  # only logs the failure

    @property
    def is_faulty(self) -> bool:
        return self in (Recovery.NO_ROLLBACK, Recovery.BROKEN_ATOMIC, Recovery.OWN_BUG)


class Retried(Enum):
    """The errors after which Celery runs the task again."""

    NOTHING = ""
    EVERYTHING = "Exception"
    CONNECTION_ERROR = "requests.ConnectionError"
    CONNECT_TIMEOUT = "requests.ConnectTimeout"
    STATUS_503 = "503"
    SMTP_EXCEPTION = "smtplib.SMTPException"
    CONNECTION_REFUSED = "ConnectionRefusedError"
    CHILD_TIMEOUT = "subprocess.TimeoutExpired"
    DATABASE_ERROR = "OperationalError"


_NARROW_RETRIES = {  # by the kind of call
    "http": (Retried.CONNECTION_ERROR, Retried.CONNECT_TIMEOUT, Retried.STATUS_503),
    "mail": (Retried.SMTP_EXCEPTION, Retried.CONNECTION_REFUSED),
    "process": (Retried.CHILD_TIMEOUT,),
}


class Limits(NamedTuple):
    """A task's time limits, in seconds."""

    soft: int | None = None
    hard: int | None = None


_LIMITS = {Limits(): 7, Limits(soft=20): 1, Limits(hard=25): 1.5, Limits(20, 25): 1.5, Limits(600, 660): 1.5}


class Design(NamedTuple):
    """A task that is built around one call."""

    call: Step
    writes: tuple[Step, ...]  # they follow the call
    pattern: Pattern
    retried: Retried
    limits: Limits
    has_timeout: bool
    catches_soft_limit: bool
    reraises: bool  # after it has recorded a failure
    life: int  # of its mark, lock or lease
    recovery: Recovery | None = None


@dataclass(frozen=True)
class ErrorPlan(Plan):
    tracer: Tracer
    design: Design | None = None  # None in a free mix

    @property
    def can_outlast_limit(self) -> bool:
        """Whether the call can last until a time limit that the pool enforces."""
        if not self.design or self.pool != "prefork":
            return False
        limit = self.design.limits.soft or self.design.limits.hard
        return bool(limit) and (limit < CALL_TIMEOUT or not self.design.has_timeout)


def make_error_plan(seed: int) -> ErrorPlan:
    """Return the seed's application with few effects, since each of them fails in many ways."""
    plan = ErrorPlan(**vars(make_plan(seed)), tracer=choose_tracer(seed))
    if plan.handover is Handover.IN_TRANSACTION:  # its request may fail without any error
        plan = replace(plan, handover=Handover.AFTER_COMMIT, has_atomic_requests=False)
    if seed % 4 == 3:
        return _mix_effects(plan, random.Random(f"effects {seed}"))
    chance = random.Random(f"design {seed}")
    if seed % 8 == 2:
        recovery = list(Recovery)[seed // 8 % len(Recovery)]
        plan = _fit_library(plan, recovery)
        design = _make_recovering_design(chance, recovery)
    else:
        design = _make_design(chance)
    block = Block(Guard.NONE, "", (design.call, *design.writes))
    return replace(plan, design=design, with_order=(), after_order=(), tasks={"fulfil": (block,)})


def _mix_effects(plan: ErrorPlan, chance: random.Random) -> ErrorPlan:
    labels = (f"f{number}" for number in count())
    weights = {name: spec.weight * (0.5 if spec.kind == "sql" else 1) for name, spec in EFFECTS.items()}
    weights |= {"touch": 0, "post_with_task_key": 1.5, "post_with_new_key": 2}

    def make_block() -> Block:
        guard = choose(chance, dict.fromkeys(Guard, 1) | {Guard.NONE: 12, Guard.FLAG_AFTER: 3, Guard.LOCK: 0})
        names = [choose(chance, weights) for _ in range(chance.randint(1, 3 // len(plan.tasks)))]
        steps = tuple(Step(name, next(labels), chance.randrange(60)) for name in names)
        is_loop = all(step.spec.has_items for step in steps) and chance.random() < 0.15
        return Block(guard, next(labels), steps, is_loop)

    after_order = plan.after_order
    if chance.random() < 0.3:
        name = chance.choice(["mail", "post", "post_with_key", "redis_incr", "append"])
        after_order = (Step(name, next(labels), chance.randrange(60)),)
    mixed = replace(plan, after_order=after_order, tasks={name: (make_block(),) for name in plan.tasks})
    calls = [step for block in mixed.blocks for step in block.steps if step.spec.kind == "http"]
    return mixed if len(calls) <= _MAX_MIXED_CALLS else _mix_effects(plan, chance)


def _make_design(chance: random.Random) -> Design:
    pattern = choose(chance, dict.fromkeys(Pattern, 1) | {Pattern.MARK_FAILED: 2, Pattern.STATUS: 1.5})
    call = Step(choose(chance, _REPEATABLE_CALLS if pattern.expires else _CALLS), "f0", chance.randrange(60))
    if call.name in ("multipart", "put_balance"):  # several calls, which have enough trials
        pattern = Pattern.PLAIN
    if call.name in _OVERWRITES and pattern in _NEVER_RETRIED:
        pattern = Pattern.PLAIN
    retried = _choose_retried(chance, call, pattern)
    if retried in _NARROW_RETRIES["http"]:
        call = call._replace(variant=0)  # through requests
    write = Step(chance.choice(["update", "insert", "upsert", "increment"]), "f1", chance.randrange(60))
    limits = choose(chance, _LIMITS)
    return Design(
        call,
        writes=() if pattern.has_status or pattern in (Pattern.LOCK, Pattern.LEASE) else (write,),
        pattern=pattern,
        retried=retried,
        limits=limits,
        has_timeout=call.name in _SDK_CALLS or retried is Retried.CHILD_TIMEOUT or chance.random() < 0.65,
        catches_soft_limit=bool(limits.soft) and chance.random() < 0.5,
        reraises=retried is not Retried.NOTHING or chance.random() < 0.35,
        life=chance.choice([SHORT_LIFE, LONG_LIFE]),
    )


def _fit_library(plan: ErrorPlan, recovery: Recovery) -> ErrorPlan:
    """Return the plan with the library in which a handler's mistake can be made."""
    if recovery is Recovery.BROKEN_ATOMIC:
        return replace(plan, library="django", framework="django")
    if recovery is not Recovery.NO_ROLLBACK or plan.library == "sqlalchemy":
        return plan
    handover = Handover.AFTER_COMMIT if plan.handover is Handover.ON_COMMIT else plan.handover
    return replace(plan, library="sqlalchemy", framework="flask", handover=handover, has_atomic_requests=False)


def _make_recovering_design(chance: random.Random, recovery: Recovery) -> Design:
    needed_calls = {Recovery.SECOND_PROVIDER: "post", Recovery.PLAIN_MAIL: "html_mail"}
    call = Step(needed_calls.get(recovery) or choose(chance, _REPEATABLE_CALLS), "f0", chance.randrange(60))
    write = Step(chance.choice(["update", "insert", "upsert"]), "f1", chance.randrange(60))
    has_write = not recovery.is_faulty and chance.random() < 0.5
    return Design(
        call,
        writes=(write,) if has_write else (),
        pattern=Pattern.MARK_FAILED if recovery.is_faulty else Pattern.PLAIN,
        retried=Retried.NOTHING,
        limits=Limits(),
        has_timeout=chance.random() < 0.65,
        catches_soft_limit=False,
        reraises=chance.random() < 0.5,
        life=LONG_LIFE,
        recovery=recovery,
    )


def _choose_retried(chance: random.Random, call: Step, pattern: Pattern) -> Retried:
    if pattern in _NEVER_RETRIED:
        return Retried.NOTHING
    if call.name == "multipart":
        return Retried.DATABASE_ERROR
    if pattern.expires or call.name in _OVERWRITES:  # only a second run tests these
        return Retried.EVERYTHING
    narrow = () if call.name in _SDK_CALLS else _NARROW_RETRIES[call.spec.kind]
    return choose(chance, {Retried.NOTHING: 2.5, Retried.EVERYTHING: 0.5} | dict.fromkeys(narrow, 1))
