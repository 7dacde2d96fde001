"""Compose a task's body from a seed.

A file of `steps/` has snippets under the names of the databases or drivers that can run them. In a snippet, `$kind`
is a word that no other step of the body has. A library's file also has its imports, and the blocks that wrap `$body`.
The steps named `sample_*` cannot be judged by their SQL alone, and CI runs them all.
No step says whether its repeat does harm: only the database's dump does.
"""

import random
import re
import textwrap
import tomllib
import uuid
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import NamedTuple

from celery_proof.tests.support.repeats.database import BALANCE, REGULAR_CUSTOMER

_DATABASES = {"pysqlite": "sqlite", "psycopg": "postgresql", "psycopg2": "postgresql", "pymysql": "mariadb"}
_KINDS = ("gold", "blue", "rush", "bulk")
_BLOCK_WEIGHTS = {"plain": 8, "transaction": 6, "savepoint": 3, "undone_savepoint": 1, "undone_transaction": 1}
_OWN_TRANSACTION = re.compile(r"engine\.|\.commit\(|\.rollback\(|executescript|with db:")
_BODY_LINE = re.compile(r"^( *)\$body$", re.MULTILINE)
_REQUESTS = 5  # up to four without a crash, and the one that is repeated


class Stack(NamedTuple):
    library: str
    driver: str

    @property
    def database(self):
        return _DATABASES[self.driver]

    def __str__(self):
        return f"{self.library}-{self.driver}"


STACKS = [Stack(library, driver) for library in ("django", "sqlalchemy") for driver in _DATABASES]
STACKS.append(Stack("sqlite3", "pysqlite"))


class Variant(StrEnum):
    REPEAT = "repeat"  # the body runs twice
    CUT = "cut"  # its first run ends between two commits, if it has two
    COLLEAGUE = "colleague"  # it runs twice, while another connection writes other rows


class Case(NamedTuple):
    name: str  # its seed, or the name of its only step
    stack: Stack
    body: str
    requests: list[dict]
    variant: Variant = Variant.REPEAT
    is_autocommit: bool = False  # the driver commits each statement, as Django's always does outside a transaction
    cut_position: float = 0.0  # from 0 for the first gap between commits, up to 1

    @property
    def source(self):
        imports = _read_steps("sql")["imports"] + _read_steps(self.stack.library)["imports"]
        return f"def run(sql, code, price, order_id, customer_id):\n{textwrap.indent(self.body, '    ')}\n{imports}"


def make_case(seed: int) -> Case:
    chance = random.Random(seed)
    stack = STACKS[seed % len(STACKS)]
    (variant,) = chance.choices(list(Variant), weights=(6, 3, 2))
    is_autocommit = stack.library != "django" and chance.random() < 0.2
    step_count = chance.randint(2 if variant is Variant.CUT else 1, len(_KINDS))
    steps = [_draw_step(chance, stack, kind) for kind in _KINDS[:step_count]]
    blocks = []
    while steps:
        size = 1 if variant is Variant.CUT else chance.randint(1, len(steps))
        blocks.append(_draw_block(chance, stack, steps[:size], is_autocommit=is_autocommit))
        del steps[:size]
    body = "\n".join(blocks)
    if chance.random() < 0.15:
        body = _wrap_in_block(stack, "plain", _draw_guard(chance, stack, body, "task"))
    return Case(f"seed {seed}", stack, body, _draw_requests(chance), variant, is_autocommit, chance.random())


def list_single_steps(stack: Stack) -> list[Case]:
    """Return a case for each step that a stack can run."""
    cases = []
    for file in (stack.library, "sql"):
        for name, step in _select_steps(file, stack).items():
            body = _wrap_in_block(stack, "plain", step.replace("$kind", _KINDS[0]))
            cases.append(Case(f"{file}.{name}", stack, body, _draw_requests(random.Random(name))))
    return cases


def _draw_requests(chance):
    """Return orders that differ in their code, and usually in their amounts and their customer."""
    has_one_customer = chance.random() < 0.4
    has_one_product = chance.random() < 0.3
    has_uuid_codes = chance.random() < 0.5
    requests = []
    for number in range(_REQUESTS):
        code = str(uuid.UUID(int=chance.getrandbits(128), version=4)) if has_uuid_codes else f"A-{1041 + number}"
        request = {
            "code": code,
            "email": REGULAR_CUSTOMER if has_one_customer else f"buyer{number}@example.com",
            "price": 25 if has_one_product else chance.randint(2, 90),
            "quantity": 2 if has_one_product else chance.randint(1, 5),
            "balance": BALANCE,
        }
        requests.append(request)
    return requests


def _draw_step(chance, stack, kind):
    share_of_raw_sql = 0.85 if stack.library == "sqlite3" else 0.4
    file = "sql" if chance.random() < share_of_raw_sql else stack.library
    step = chance.choice(list(_select_steps(file, stack).values())).replace("$kind", kind)
    if chance.random() < 0.15:
        return _draw_guard(chance, stack, step, kind)
    return step


def _draw_guard(chance, stack, body, kind):
    guard = chance.choice(list(_read_steps("sql")["guards"].values()))
    if _OWN_TRANSACTION.search(body):  # a second connection would wait for the guard's locks
        body = _wrap_in_block(stack, "plain", "pass") + "\n" + body
    return _wrap(guard.replace("$kind", kind), body)


def _draw_block(chance, stack, steps, *, is_autocommit):
    body = "\n".join(steps)
    (block,) = chance.choices(list(_BLOCK_WEIGHTS), weights=_BLOCK_WEIGHTS.values())
    if block == "plain" or is_autocommit or _OWN_TRANSACTION.search(body):
        return "\n".join(_wrap_in_block(stack, "plain", step) for step in steps)
    return _wrap_in_block(stack, block, body)


def _wrap_in_block(stack, block, body):
    return _wrap(_read_steps(stack.library)["blocks"][block], body)


def _wrap(template, body):
    return _BODY_LINE.sub(lambda line: textwrap.indent(body, line[1]), template)


def _select_steps(file, stack):
    selected = {}
    for names, steps in _read_steps(file)["steps"].items():
        if {"all", stack.database, stack.driver}.intersection(names.split("-")):
            selected |= steps
    if edit_block := _read_steps(file).get("blocks", {}).get("edit"):
        selected |= {name: _wrap(edit_block, edit) for name, edit in _select_steps("edits", stack).items()}
    return selected


@cache
def _read_steps(file):
    return tomllib.loads((Path(__file__).with_name("steps") / f"{file}.toml").read_text("utf-8"))
