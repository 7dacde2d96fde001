"""Choose from a seed what an application does, and say at which of its gaps a crash must do harm."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto
from itertools import count
from typing import NamedTuple

ITEMS = 3  # of a loop


class Spec(NamedTuple):
    """One way to change something. `source.py` has its code."""

    kind: str  # as the report names it
    is_idempotent: bool
    weight: float  # how often it is chosen
    has_items: bool = True  # each turn of a loop changes another thing


EFFECTS = {
    "insert": Spec("sql", False, 3),
    "insert_unique": Spec("sql", False, 0.5),  # a repeat raises an error
    "insert_or_ignore": Spec("sql", True, 2),
    "get_or_create": Spec("sql", True, 1.5),
    "upsert": Spec("sql", True, 1.5),
    "update": Spec("sql", True, 2, has_items=False),
    "save": Spec("sql", True, 2, has_items=False),  # reads the row, and writes an absolute value
    "touch": Spec("sql", True, 2, has_items=False),  # only a timestamp, so it is no part of the truth
    "increment": Spec("sql", False, 2, has_items=False),
    "increment_read": Spec("sql", False, 2, has_items=False),  # adds in Python
    "increment_shared": Spec("sql", False, 1, has_items=False),  # the same, on a row of all requests
    "mail": Spec("mail", False, 6),
    "post": Spec("http", False, 2.5),
    "post_with_key": Spec("http", True, 3),
    "post_with_new_key": Spec("http", False, 1),  # a key that each run makes anew protects nothing
    "put": Spec("http", True, 1),
    "redis_incr": Spec("redis", False, 1.5),
    "redis_push": Spec("redis", False, 0.5),
    "redis_set": Spec("redis", True, 1.5),
    "redis_add": Spec("redis", True, 0.5),
    "append": Spec("file", False, 1.5),
    "overwrite": Spec("file", True, 1.5),
    "replace": Spec("file", True, 0.5),  # writes a temporary file, and renames it
    "child": Spec("process", False, 0),
    "socket": Spec("connection", False, 0),
    "driver": Spec("driver", False, 0),
    "post_with_task_key": Spec("http", True, 0),  # survives a retry, but not a second publication
    # `patterns.py` has the code of the rest.
    "get": Spec("http", True, 0),
    "aws_read": Spec("http", True, 0),  # a POST that names itself in `X-Amz-Target`
    "upload": Spec("http", True, 0),  # a PUT of fresh bytes to one key
    "multipart": Spec("http", True, 0),
    "put_balance": Spec("http", False, 0),  # reads a balance, and puts a higher one
    "patch": Spec("http", True, 0),
    "stripe": Spec("http", False, 0),  # the client retries with one key
    "html_mail": Spec("mail", False, 0),
}
UNSEEN = ("child", "socket", "driver")


class Guard(Enum):
    """What a task does so that a second run does not repeat some effects."""

    NONE = auto()
    TRANSACTION = auto()  # and nothing else
    FLAG_AFTER = auto()  # checks a flag, has the effects, sets it
    FLAG_IN_TRANSACTION = auto()  # the same in one transaction
    CLAIM_IN_TRANSACTION = auto()  # a conditional UPDATE and the effects, in one transaction
    FLAG_BEFORE = auto()  # checks a flag, sets it, has the effects
    CLAIM = auto()  # commits a conditional UPDATE first
    KEY = auto()  # inserts a unique key first, for each item
    LOCK = auto()  # Redis's SET NX first

    @property
    def is_atomic(self) -> bool:
        return self in (Guard.TRANSACTION, Guard.FLAG_IN_TRANSACTION, Guard.CLAIM_IN_TRANSACTION)

    @property
    def comes_first(self) -> bool:
        """Whether it is stored before the effects, so that a crash loses them."""
        return self in (Guard.FLAG_BEFORE, Guard.CLAIM, Guard.KEY, Guard.LOCK)


class Handover(Enum):
    """How the view stores its order and publishes the first task."""

    ONLY_PUBLISH = auto()  # the task stores the order
    AFTER_COMMIT = auto()
    ON_COMMIT = auto()  # Django's
    IN_TRANSACTION = auto()
    OUTBOX = auto()  # only the relay publishes
    EAGER_OUTBOX = auto()  # the view publishes too, and the relay takes what is left

    @property
    def has_relay(self) -> bool:
        return self in (Handover.OUTBOX, Handover.EAGER_OUTBOX)


class Step(NamedTuple):
    """One effect in the code."""

    name: str  # in `EFFECTS`
    label: str  # marks what it leaves behind
    variant: int  # chooses among the ways to write it

    @property
    def spec(self) -> Spec:
        return EFFECTS[self.name]


class Block(NamedTuple):
    """Some effects under one guard."""

    guard: Guard
    label: str  # of the guard's own write
    steps: tuple[Step, ...]
    is_loop: bool = False

    @property
    def exposed_labels(self) -> set[str]:
        """The effects that some crash loses or repeats, although the task runs again."""
        steps = [step for step in self.steps if step.name not in ("touch", "insert_unique")]
        if self.guard.comes_first:
            return {step.label for step in steps}
        has_key = self.guard is not Guard.TRANSACTION or any(step.name == "insert_unique" for step in self.steps)
        protected = ("sql",) if self.guard.is_atomic and has_key else ()
        return {step.label for step in steps if not (step.spec.is_idempotent or step.spec.kind in protected)}


@dataclass(frozen=True)
class Plan:
    """One application."""

    seed: int
    framework: str  # django, flask or fastapi
    library: str  # django, sqlalchemy or sqlite3
    is_postgres: bool
    pool: str
    acks_late: bool
    handover: Handover
    has_atomic_requests: bool
    with_order: tuple[Step, ...]  # the view's writes in the order's transaction
    after_order: tuple[Step, ...]  # its effects after the publication
    tasks: dict[str, tuple[Block, ...]]  # each publishes the next

    @property
    def blocks(self) -> list[Block]:
        return [block for blocks in self.tasks.values() for block in blocks]

    @property
    def has_unseen_effect(self) -> bool:
        return any(step.name in UNSEEN for block in self.blocks for step in block.steps)

    @property
    def has_exposed_view(self) -> bool:
        """Whether some crash of the web server leaves a part of a request."""
        return bool(self.after_order) or self.handover in (Handover.AFTER_COMMIT, Handover.ON_COMMIT)

    @property
    def is_unsafe(self) -> bool:
        has_exposed_task = not self.acks_late or any(block.exposed_labels for block in self.blocks)
        return has_exposed_task or self.has_exposed_view or self.handover is Handover.IN_TRANSACTION


def make_plan(seed: int) -> Plan:
    """Return the application of a seed. A third are written with care, since chance alone makes few safe ones."""
    chance = random.Random(seed)
    labels = (f"e{number}" for number in count())
    library = choose(chance, {"django": 5, "sqlalchemy": 3, "sqlite3": 2})
    is_postgres = library != "sqlite3" and chance.random() < 0.5
    is_careful = chance.random() < 1 / 3
    handovers = {Handover.ONLY_PUBLISH: 1.5, Handover.OUTBOX: 2, Handover.EAGER_OUTBOX: 2}
    if not is_careful:
        handovers |= {
            Handover.AFTER_COMMIT: 3,
            Handover.IN_TRANSACTION: 2,
            Handover.ON_COMMIT: 4 * (library == "django"),
        }
    handover = choose(chance, handovers)
    tasks = {
        name: [_make_block(chance, labels, is_careful=is_careful) for _ in range(chance.randint(1, 2))]
        for name in ("fulfil", "notify")[: choose(chance, {1: 3, 2: 2})]
    }
    if chance.random() < 0.05:
        unseen = Step(chance.choice(UNSEEN if is_postgres else UNSEEN[:-1]), next(labels), 0)
        guard = chance.choice([Guard.NONE, Guard.FLAG_AFTER, Guard.CLAIM])
        chance.choice(list(tasks.values())).append(Block(guard, next(labels), (unseen,)))

    def make_steps(share: float, *names: str) -> tuple[Step, ...]:
        is_chosen = handover is not Handover.ONLY_PUBLISH and chance.random() < share
        return (Step(chance.choice(names), next(labels), chance.randrange(60)),) if is_chosen else ()

    may_be_atomic = library == "django" and handover is not Handover.AFTER_COMMIT
    return Plan(
        seed,
        framework="django" if library == "django" else chance.choice(["flask", "fastapi"]),
        library=library,
        is_postgres=is_postgres,
        pool=choose(chance, {"prefork": 6, "threads": 1}),
        acks_late=is_careful or chance.random() < 0.85,
        handover=handover,
        has_atomic_requests=may_be_atomic and chance.random() < 0.5,
        with_order=make_steps(0.4, "insert", "increment_shared", "update"),
        after_order=make_steps(0 if is_careful else 0.25, "mail", "post", "redis_incr", "append"),
        tasks={name: tuple(blocks) for name, blocks in tasks.items()},
    )


def _make_block(chance: random.Random, labels: Iterator[str], *, is_careful: bool) -> Block:
    guard = choose(chance, {guard: 1 if guard.comes_first else 2 for guard in Guard} | {Guard.NONE: 5})
    is_loop = chance.random() < 0.2
    weights = {
        name: spec.weight * (3 if guard.is_atomic and spec.kind == "sql" else 1)
        for name, spec in EFFECTS.items()
        if spec.has_items or not (is_loop and spec.is_idempotent)
    }
    names = [choose(chance, weights) for _ in range(chance.randint(1, 2 if is_loop else 3))]
    block = Block(guard, next(labels), tuple(Step(name, next(labels), chance.randrange(60)) for name in names), is_loop)
    if set(names) == {"touch"} or (is_careful and (block.exposed_labels or "insert_unique" in names)):
        return _make_block(chance, labels, is_careful=is_careful)
    return block


def choose(chance, weights):
    return chance.choices(list(weights), list(weights.values()))[0]
