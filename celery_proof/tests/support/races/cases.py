"""Compose a task from its trigger, its guard, its lock and its work."""

import random
import textwrap
from typing import NamedTuple

_CHECK = 'if sql("SELECT 1 FROM jobs WHERE id = :job AND NOT done", job):'
_MARK = 'sql("UPDATE jobs SET done = TRUE WHERE id = :job", job)'
_ROW = '"SELECT 1 FROM jobs WHERE id = :job FOR UPDATE'
WORK = {
    "mail": "send_mail(job)",
    "call": 'post(job, "call")',
    "keyed_call": 'post(job, "keyed_call", headers={"Idempotency-Key": job})',
    "insert": 'sql("INSERT INTO notes (job) VALUES (:job)", job)',
    "increment": 'sql("UPDATE jobs SET points = points + 1 WHERE id = :job", job)',
    "credit": 'sql("UPDATE jobs SET credit = :n WHERE id = :job", job, n=read_credit(sql, job) + 1)',
    "upsert": 'sql("INSERT INTO totals VALUES (:job, 1) ON CONFLICT (job) DO UPDATE SET n = totals.n + 1", job)',
    "push": 'store.rpush(f"feed:{job}", "news")',
}
_READ_AND_WRITE = """(points,) = sql("SELECT points FROM jobs WHERE id = :job", job)
sql("UPDATE jobs SET points = :points WHERE id = :job", job, points=points + 1)
note_turn(job)"""
# Each guard has a condition, and the statements that follow it.
GUARDS = {
    "check_work_mark": (_CHECK, f"{{work}}\n{_MARK}"),
    "check_mark_work": (_CHECK, f"{_MARK}\n{{work}}"),
    "get_or_create": (
        'if not sql("SELECT 1 FROM visits WHERE job = :job", job):',
        'sql("INSERT INTO visits (job) VALUES (:job)", job)\n{work}',
    ),
    "get_then_set": ('if not store.get(f"done:{job}"):', 'store.set(f"done:{job}", 1)\n{work}'),
    "unique_key": (
        'if not sql("SELECT 1 FROM claims WHERE job = :job", job):',
        'sql("INSERT INTO claims VALUES (:job)", job)\n{work}',
    ),
    "conditional_update": ('if sql("UPDATE jobs SET done = TRUE WHERE id = :job AND NOT done", job):', "{work}"),
    "insert_or_skip": ('if sql("INSERT INTO claims VALUES (:job) ON CONFLICT DO NOTHING", job):', "{work}"),
    "tick_checks": ("if job:", f"{{work}}\n{_MARK}"),
    "none": ("if job:", "{work}"),
    "read_and_write": ("if job:", _READ_AND_WRITE),
}
_CHECKING_GUARDS = ("check_work_mark", "check_mark_work", "get_or_create", "get_then_set")
_TRANSACTION = "with sql.transaction():"
# Each lock is a list of nested blocks.
_ATOMIC_KEY = ["with try_lock(job) as is_free:", "if is_free:"]
_RACY_KEY = ["with try_lock(job, is_atomic=False) as is_free:", "if is_free:"]
_RACY_ROW = ["with try_row_lock(sql, job) as is_free:", "if is_free:"]
_RACY_FILE = ['with try_file_lock(job, "w") as is_free:', "if is_free:"]
LOCKS = {
    "none": [],
    "redis_wait": ['with store.lock(f"lock:{job}", timeout=60):'],
    "redis_skip": _ATOMIC_KEY,
    "redis_brief": ["with try_lock(job, 3) as is_free:", "if is_free:"],
    "redis_retry": ["with try_lock(job) as is_free:", "if is_free or self.retry(countdown=45):"],
    "file": ['with try_file_lock(job, "x") as is_free:', "if is_free:"],
    "racy_key": _RACY_KEY,
    "racy_retry": ["with try_lock(job, is_atomic=False) as is_free:", "if is_free or self.retry(countdown=45):"],
    "racy_key_release": ["with try_careless_key(job) as is_free:", "if is_free:"],
    "racy_row_release": ["with try_careless_row(sql, job) as is_free:", "if is_free:"],
    "racy_file_release": ["with try_careless_file(job) as is_free:", "if is_free:"],
    "racy_row": _RACY_ROW,
    "racy_file": _RACY_FILE,
    "racy_twice": [*_RACY_KEY, *_RACY_ROW],
    "racy_thrice": [*_RACY_FILE, *_RACY_ROW, *_RACY_KEY],
    "atomic_in_racy": [*_RACY_ROW, *_ATOMIC_KEY, *_RACY_FILE],
    "publication": [],
    "write_lock": [_TRANSACTION, 'if sql("UPDATE jobs SET task = task WHERE id = :job", job):'],
    "for_update": [_TRANSACTION, f'if sql({_ROW}", job):'],
    "skip_locked": [_TRANSACTION, f'if sql({_ROW} SKIP LOCKED", job):'],
    "advisory": [_TRANSACTION, 'if all(sql("SELECT pg_try_advisory_xact_lock(hashtext(:job))", job)):'],
}
_POSTGRESQL_LOCKS = ("for_update", "skip_locked", "advisory")


class Case(NamedTuple):
    name: str
    guard: str
    lock: str = "none"
    is_lock_late: bool = False  # it follows the check
    work: tuple[str, ...] = ("mail",)
    trigger: str = "once"  # or "tick", or "child" for a task that a tick publishes
    database: str = "sqlite"
    is_atomic: bool = False

    @property
    def has_race(self):
        is_unlocked = self.lock == "none" or self.lock.startswith("racy")
        if self.guard == "read_and_write":
            return is_unlocked
        if self.guard == "tick_checks":  # every lock comes too late, except that of the tick's own publication
            return (self.lock, self.trigger) != ("publication", "tick") and self.work != ("keyed_call",)
        is_locked = self.lock == "publication" or not (is_unlocked or self.is_lock_late)
        is_idempotent = self.work == ("keyed_call",) and self.guard != "get_or_create"
        return self.guard in _CHECKING_GUARDS and not (is_locked or is_idempotent)

    @property
    def source(self):
        condition, statements = GUARDS[self.guard]
        blocks = [condition, *LOCKS[self.lock]] if self.is_lock_late else [*LOCKS[self.lock], condition]
        if self.is_atomic:  # inside a lock, which would otherwise be released before the commit
            blocks.insert(0 if self.is_lock_late else -1, _TRANSACTION)
        body = _nest(blocks, statements.replace("{work}", "\n".join(WORK[name] for name in self.work)))
        pending = " AND NOT done" if self.guard == "tick_checks" else ""
        loop = f"for job in sql(\"SELECT id FROM jobs WHERE task = '{self.name}'{pending}\"):"  # noqa: S608
        base = "QueuedOnce" if self.lock == "publication" else "Task"
        if self.trigger == "once":
            return self._define(self.name, "self, job", body, base)
        if self.trigger == "tick":
            return self._define(self.name, "self", _nest([loop], body), base)
        publication = _nest([loop, "with suppress(AlreadyQueued):"], f"{self.name}_child.delay(job)")
        return self._define(self.name, "self", publication) + self._define(
            f"{self.name}_child", "self, job", body, base
        )

    def _define(self, name, parameters, body, base="Task"):
        head = f"\n\n@app.task(name={name!r}, bind=True, base={base})\ndef {name}({parameters}):"
        return _nest([head], f"sql = {self.database}\n{body}\n")


def _nest(blocks, body):
    for block in reversed(blocks):
        body = f"{block}\n{textwrap.indent(body, '    ')}"
    return body


def make_case(seed):
    choices = random.Random(seed)
    database = choices.choice(["sqlite", "postgresql"])
    guard = choices.choice([*GUARDS, "tick_checks", *_CHECKING_GUARDS])
    locks = [name for name in LOCKS if database == "postgresql" or name not in _POSTGRESQL_LOCKS]
    is_unchecked = guard in ("none", "tick_checks")  # a credit is then the lost update of `read_and_write`
    work = [name for name in WORK if not (is_unchecked and name == "credit")]
    return Case(
        f"seed_{seed}",
        guard,
        lock=choices.choice([*locks, "none", "none", "none"]),
        is_lock_late=guard in _CHECKING_GUARDS and choices.random() < 0.4,
        work=tuple(choices.sample(work, choices.randint(1, 2))),
        trigger=choices.choice(["tick", "child"] if guard == "tick_checks" else ["once", "tick", "child"]),
        database=database,
        is_atomic=choices.random() < 0.4,
    )
