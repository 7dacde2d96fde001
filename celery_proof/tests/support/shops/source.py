"""Write the code of a planned application, and note the lines of each effect.

The application knows nothing of `celery_accounting`. It reports its requests and task runs through `logging`.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from string import Template

from celery_proof.tests.support.shops.plan import ITEMS, Block, Guard, Handover, Plan, Step

ORDER = "order"  # the label of the order's own row
RELAY_AGE = 2  # seconds for which the relay leaves a message to a view that publishes it too

_ROW = 'ref=ref, label="$label", item=$item'
_VALUES = "(ref, label, item) VALUES (?, ?, ?)"
_PAID = "(ref, label, item, note) VALUES (?, ?, ?, 'paid')"
_ARGUMENTS = '(ref, "$label", $item)'
_KEY = 'f"$label:{ref}:{$item}"'
_MARK = 'f"{ref} $label {$item}"'
_URL = 'f"{API}/charges/{ref}/$label/{$item}"'
_FILE = 'f"out/{ref}-$label-{$item}.txt"'
_GET = {"django": "order = Order.objects.get(pk=ref)\n", "sqlalchemy": "order = db.get_one(Order, ref)\n"}

# The ways to write each statement. A name that ends in `?` is a condition, whose last line opens a block.
_SQL = {
    "django": {
        ORDER: ["Order.objects.create(ref=ref)"],
        "ensure_order": ["Order.objects.get_or_create(ref=ref)"],
        "find_order": ["Order.objects.get(pk=ref)"],
        "insert": [f"Line.objects.create({_ROW})", f"Line.objects.bulk_create([Line({_ROW})])"],
        "insert_unique": [f"Receipt.objects.create({_ROW})"],
        "insert_or_ignore": [f"Receipt.objects.bulk_create([Receipt({_ROW})], ignore_conflicts=True)"],
        "get_or_create": [f"Receipt.objects.get_or_create({_ROW})"],
        "upsert": [f'Receipt.objects.update_or_create({_ROW}, defaults={{"note": "paid"}})'],
        "update": ["Order.objects.filter(pk=ref).update($label=1)"],
        "save": [_GET["django"] + "order.$label = 1\norder.save($fields)"],
        "touch": [_GET["django"] + "order.save($stamp)"],
        "increment": [
            'Order.objects.filter(pk=ref).update($label=F("$label") + 1)',
            'connection.cursor().execute("UPDATE orders SET $label = $label + 1 WHERE ref = %s", [ref])',
        ],
        "increment_read": [_GET["django"] + "order.$label += 1\norder.save($fields)"],
        "increment_shared": ['stock = Stock.objects.get(pk="$label")\nstock.n += 1\nstock.ref = ref\nstock.save()'],
        "unflagged?": ["if not Order.objects.get(pk=ref).$label:"],
        "claim": ["is_mine = Order.objects.filter(pk=ref, $label=0).update($label=1)"],
        "key": [f"_receipt, is_mine = Receipt.objects.get_or_create({_ROW})"],
        "enqueue": ["Message.objects.create(ref=ref, created=time.time())"],
        "dequeue": ["Message.objects.filter(pk=ref).update(sent=1)", "Message.objects.filter(pk=ref).delete()"],
        "due?": ['for ref in list(Message.objects.filter(sent=0, created__lt=due).values_list("ref", flat=True)):'],
    },
    "sqlalchemy": {
        ORDER: ["db.add(Order(ref=ref))"],
        "ensure_order": ["db.execute(insert(Order).values(ref=ref).on_conflict_do_nothing())"],
        "find_order": ["db.get_one(Order, ref)"],
        "insert": [f"db.add(Line({_ROW}))", f"db.execute(insert(Line).values({_ROW}))"],
        "insert_unique": [f"db.add(Receipt({_ROW}))"],
        "insert_or_ignore": [f"db.execute(insert(Receipt).values({_ROW}).on_conflict_do_nothing())"],
        "get_or_create": [f"if not db.scalar(select(Receipt).filter_by({_ROW})):\n    db.add(Receipt({_ROW}))"],
        "upsert": [
            f'new = insert(Receipt).values({_ROW}, note="paid")\n'
            'db.execute(new.on_conflict_do_update(index_elements=["ref", "label", "item"], set_={"note": "paid"}))'
        ],
        "update": ["db.execute(update(Order).filter_by(ref=ref).values($label=1))"],
        "save": [_GET["sqlalchemy"] + "order.$label = 1"],
        "touch": [_GET["sqlalchemy"] + "order.touched = datetime.now()"],
        "increment": [
            "db.execute(update(Order).filter_by(ref=ref).values($label=Order.$label + 1))",
            'db.execute(text("UPDATE orders SET $label = $label + 1 WHERE ref = :ref"), {"ref": ref})',
        ],
        "increment_read": [_GET["sqlalchemy"] + "order.$label += 1"],
        "increment_shared": ['stock = db.get_one(Stock, "$label")\nstock.n += 1\nstock.ref = ref'],
        "unflagged?": ["if not db.get_one(Order, ref).$label:"],
        "claim": ["is_mine = db.execute(update(Order).filter_by(ref=ref, $label=0).values($label=1)).rowcount"],
        "key": [f"is_mine = db.scalar(insert(Receipt).values({_ROW}).on_conflict_do_nothing().returning(Receipt.id))"],
        "enqueue": ["db.add(Message(ref=ref, created=time.time()))"],
        "dequeue": [
            "db.execute(update(Message).filter_by(ref=ref).values(sent=1))",
            "db.execute(delete(Message).filter_by(ref=ref))",
        ],
        "due?": ["for ref in db.scalars(select(Message.ref).where(Message.sent == 0, Message.created < due)).all():"],
    },
    "sqlite3": {
        ORDER: ['db.execute("INSERT INTO orders (ref) VALUES (?)", (ref,))'],
        "ensure_order": ['db.execute("INSERT OR IGNORE INTO orders (ref) VALUES (?)", (ref,))'],
        "find_order": ['[_order] = db.execute("SELECT * FROM orders WHERE ref = ?", (ref,))'],
        "insert": [
            f'db.execute("INSERT INTO lines {_VALUES}", {_ARGUMENTS})',
            f'db.cursor().executemany("insert into lines {_VALUES}", [{_ARGUMENTS}])',
        ],
        "insert_unique": [f'db.execute("INSERT INTO receipts {_VALUES}", {_ARGUMENTS})'],
        "insert_or_ignore": [
            f'db.execute("INSERT INTO receipts {_VALUES} ON CONFLICT DO NOTHING", {_ARGUMENTS})',
            f'db.execute("INSERT OR IGNORE INTO receipts {_VALUES}", {_ARGUMENTS})',
        ],
        "get_or_create": [
            f"key = {_ARGUMENTS}\n"  # noqa: S608
            'if not db.execute("SELECT 1 FROM receipts WHERE (ref, label, item) = (?, ?, ?)", key).fetchall():\n'
            f'    db.execute("INSERT INTO receipts {_VALUES}", {_ARGUMENTS})'
        ],
        "upsert": [
            f"db.execute(\"INSERT INTO receipts {_PAID} ON CONFLICT DO UPDATE SET note = 'paid'\", {_ARGUMENTS})",
            f'db.execute("INSERT OR REPLACE INTO receipts {_VALUES}", {_ARGUMENTS})',
        ],
        "update": ['db.execute("UPDATE orders SET $label = 1 WHERE ref = ?", (ref,))'],
        "save": [
            'db.execute("UPDATE orders SET $label = ?, touched = ? WHERE ref = ?", (1, str(datetime.now()), ref))'
        ],
        "touch": [
            'db.execute("UPDATE orders SET touched = CURRENT_TIMESTAMP WHERE ref = ?", (ref,))',
            'db.execute("UPDATE orders SET touched = ? WHERE ref = ?", (datetime.now().isoformat(), ref))',
        ],
        "increment": ['db.execute("UPDATE orders SET $label = $label + 1 WHERE ref = ?", (ref,))'],
        "increment_read": [
            '[(n,)] = db.execute("SELECT $label FROM orders WHERE ref = ?", (ref,))\n'
            'db.execute("UPDATE orders SET $label = :n WHERE ref = :ref", {"n": n + 1, "ref": ref})'
        ],
        "increment_shared": [
            '[(n,)] = db.execute("SELECT n FROM stock WHERE label = ?", ("$label",))\n'
            'db.execute("UPDATE stock SET n = ?, ref = ? WHERE label = ?", (n + 1, ref, "$label"))'
        ],
        "unflagged?": ['if db.execute("SELECT 1 FROM orders WHERE ref = ? AND $label = 0", (ref,)).fetchall():'],
        "claim": ['is_mine = db.execute("UPDATE orders SET $label = 1 WHERE ref = ? AND $label = 0", (ref,)).rowcount'],
        "key": [f'is_mine = db.execute("INSERT OR IGNORE INTO receipts {_VALUES}", {_ARGUMENTS}).rowcount'],
        "enqueue": ['db.execute("INSERT INTO outbox (ref, created) VALUES (?, ?)", (ref, time.time()))'],
        "dequeue": [
            'db.execute("UPDATE outbox SET sent = 1 WHERE ref = ?", (ref,))',
            'db.execute("DELETE FROM outbox WHERE ref = ?", (ref,))',
        ],
        "due?": [
            'for (ref,) in db.execute("SELECT ref FROM outbox WHERE sent = 0 AND created < ?", (due,)).fetchall():'
        ],
    },
}


def _list_calls(method: str, headers: str = "{}") -> list[str]:
    return [
        f'requests.{method}({_URL}, json={{"cents": 500}}, headers={headers}, timeout=30).raise_for_status()',
        f'httpx.{method}({_URL}, json={{"cents": 500}}, headers={headers}, timeout=30).raise_for_status()',
        f'urlopen(Request({_URL}, b"cents=500", {headers}, method="{method.upper()}"), timeout=30).close()',
    ]


_DJANGO_MAIL = f'send_mail({_MARK}, "Thank you.", "shop@example.org", ["ana@example.org"])'
_OTHERS = {
    "mail": [
        f'with smtplib.SMTP("127.0.0.1", SMTP_PORT, "shop") as smtp:\n    smtp.{call}'
        for call in (
            f"send_message(compose_mail({_MARK}))",
            f'sendmail("shop@example.org", ["ana@example.org"], compose_mail({_MARK}).as_string())',
        )
    ],
    "post": _list_calls("post"),
    "post_with_key": _list_calls("post", f'{{"Idempotency-Key": {_KEY}}}'),
    "post_with_new_key": _list_calls("post", '{"Idempotency-Key": str(uuid4())}'),
    "post_with_task_key": _list_calls("post", '{"Idempotency-Key": f"{self.request.id}-$label-{$item}"}'),
    "put": _list_calls("put"),
    "redis_incr": [f"store.incr({_KEY})", f"store.pipeline().incr({_KEY}).expire({_KEY}, 86_400).execute()"],
    "redis_push": [f'store.rpush({_KEY}, "paid")'],
    "redis_set": [f"store.set({_KEY}, 1)"],
    "redis_add": [f'store.sadd({_KEY}, "paid")'],
    "lock": [f"is_mine = store.set({_KEY}, 1, nx=True)"],
    "unlock": [f"store.delete({_KEY})"],
    "acquire": [f"lock = store.lock({_KEY}, timeout=3_600)\nis_mine = lock.acquire(blocking=False)"],
    "append": [f'with open("ledger.txt", "a") as file:\n    print({_MARK}, file=file)'],
    "overwrite": [f"Path({_FILE}).write_text({_MARK})", f'with open({_FILE}, "w") as file:\n    file.write({_MARK})'],
    "replace": [
        f'with NamedTemporaryFile("w", dir="out", delete=False) as file:\n    file.write({_MARK})\n'
        f"os.replace(file.name, {_FILE})"
    ],
    "child": [f'subprocess.run(["sh", "-c", "echo $$0 >> ledger.txt", {_MARK}], check=True)'],
    "socket": [
        'with socket.create_connection(("127.0.0.1", API_PORT)) as peer:\n'
        '    peer.sendall(f"POST /charges/{ref}/$label/{$item} HTTP/1.0\\r\\n\\r\\n".encode())\n'
        "    peer.recv(1)"
    ],
    "driver": [
        "with psycopg.connect(DATABASE) as direct:\n"
        f'    direct.execute("INSERT INTO lines {_VALUES.replace("?", "%s")}", {_ARGUMENTS})'
    ],
}

_ON_COMMIT = (
    "transaction.on_commit(partial({}.delay, ref))",
    "transaction.on_commit(lambda: {}.delay(ref))",
    "{}.delay_on_commit(ref)",
)

_IMPORTS = {  # by a word of the code that needs it
    "os.": "import os",
    "smtplib.": "import smtplib",
    "socket.": "import socket",
    "subprocess.": "import subprocess",
    "time.": "import time",
    "datetime.": "from datetime import datetime",
    "partial(": "from functools import partial",
    "Path(": "from pathlib import Path",
    "NamedTemporaryFile(": "from tempfile import NamedTemporaryFile",
    "urlopen(": "from urllib.request import Request, urlopen",
    "uuid4(": "from uuid import uuid4",
    "httpx.": "import httpx",
    "psycopg.": "import psycopg",
    "requests.": "import requests",
    "tenacity.": "import tenacity",
}
_HEADER_LINES = 2  # the imports of a module, which are known only at its end

_BASE = """\
import logging
from email.message import EmailMessage

import redis
from celery import Celery, signals

DATABASE, API_PORT, SMTP_PORT = "$database", $api_port, $smtp_port
API = f"http://127.0.0.1:{API_PORT}"
store = redis.Redis.from_url("$store")
$setup
app = Celery("shop", broker="$broker", include=["shop.tasks"])
app.conf.update(
    task_acks_late=$acks_late,
    task_reject_on_worker_lost=$acks_late,
    broker_transport_options={"visibility_timeout": 300},
    broker_connection_retry_on_startup=True,
)

log = logging.Logger("history")
log.addHandler(logging.FileHandler("history.log"))
log.handlers[0].setFormatter(logging.Formatter("%(created)f %(message)s"))


@signals.task_prerun.connect
def log_start(sender, task_id, args, **_others):
    log.info("%s started %s %s", args[0], sender.name, task_id)


@signals.task_success.connect
def log_success(sender, **_others):
    log.info("%s succeeded %s %s", sender.request.args[0], sender.name, sender.request.id)


@signals.task_failure.connect
def log_failure(sender, task_id, args, **_others):
    log.info("%s failed %s %s", args[0], sender.name, task_id)


def compose_mail(subject):
    mail = EmailMessage()
    mail["Subject"], mail["From"], mail["To"] = subject, "shop@example.org", "ana@example.org"
    mail.set_content("Thank you.")
    return mail
"""
_DJANGO_SETUP = """
import os
import django
os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()
"""
_DJANGO_SETTINGS = """\
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF, INSTALLED_APPS = "shop", ["*"], "shop.views", ["shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
EMAIL_HOST, EMAIL_PORT = "127.0.0.1", $smtp_port
DATABASES = {"default": $django_database}
"""
_MODELS = {
    "django": """\
from django.core.mail import send_mail
from django.db import connection, models, transaction
from django.db.models import F


class Order(models.Model):
    ref = models.TextField(primary_key=True)
    touched = models.DateTimeField(auto_now=True)
$columns
    class Meta:
        db_table = "orders"


class Entry(models.Model):
    ref, label, item, note = models.TextField(), models.TextField(), models.IntegerField(), models.TextField()

    class Meta:
        abstract = True


class Line(Entry):
    class Meta:
        db_table = "lines"


class Receipt(Entry):
    class Meta:
        db_table = "receipts"


class Stock(models.Model):
    label, n, ref = models.TextField(primary_key=True), models.IntegerField(), models.TextField()

    class Meta:
        db_table = "stock"


class Message(models.Model):
    ref, created, sent = models.TextField(primary_key=True), models.FloatField(), models.IntegerField(default=0)

    class Meta:
        db_table = "outbox"
""",
    "sqlalchemy": """\
from sqlalchemy import Column, DateTime, Double, Integer, Text, create_engine, delete, func, select, text, update
from sqlalchemy.dialects.$dialect import insert
from sqlalchemy.orm import declarative_base, sessionmaker

connect = sessionmaker(create_engine("$engine"))
Model = declarative_base()


class Order(Model):
    __tablename__ = "orders"
    ref = Column(Text, primary_key=True)
    touched = Column(DateTime, onupdate=func.now())
$columns

class Entry:
    id, ref, label = Column(Integer, primary_key=True), Column(Text), Column(Text)
    item, note = Column(Integer), Column(Text)


class Line(Entry, Model):
    __tablename__ = "lines"


class Receipt(Entry, Model):
    __tablename__ = "receipts"


class Stock(Model):
    __tablename__ = "stock"
    label, n, ref = Column(Text, primary_key=True), Column(Integer), Column(Text)


class Message(Model):
    __tablename__ = "outbox"
    ref, created, sent = Column(Text, primary_key=True), Column(Double), Column(Integer, default=0)
""",
    "sqlite3": """\
import sqlite3
from contextlib import closing


def connect():
    return closing(sqlite3.connect("shop.db", timeout=30))
""",
}
_COLUMN = {"django": "    {} = models.IntegerField(default=0)\n", "sqlalchemy": "    {} = Column(Integer, default=0)\n"}
_VIEWS = {  # what precedes the view, its last line, and what follows it
    "django": (
        "from django.http import JsonResponse\nfrom django.urls import path",
        'return JsonResponse({"id": ref})',
        'urlpatterns = [path("orders", place_order)]',
    ),
    "flask": (
        "from flask import Flask\nweb = Flask(__name__)",
        'return {"id": ref}',
        'web.post("/orders")(place_order)',
    ),
    "fastapi": (
        "from fastapi import FastAPI\nweb = FastAPI()",
        'return {"id": ref}',
        'web.post("/orders")(place_order)',
    ),
}


@dataclass
class Site:
    """The code of one effect."""

    label: str  # of a publication, the name of its task
    kind: str
    places: set[str] = field(default_factory=set)  # `file:line`


class Source:
    """The modules of an application, where its effects are, and what a whole request leaves behind."""

    line_tables: tuple[str, ...] = ("lines",)  # those without a unique key

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.modules: dict[str, str] = {}
        self.sites: list[Site] = []
        self.expected: Counter[tuple[str, int]] = Counter()  # by label and item
        self.columns: list[str] = []  # of `orders`
        self.counters: list[str] = []  # the rows of `stock`
        self._path, self._lines, self._depth = "", [], 0
        self._unflushed: list[Site] | None = None  # the writes of the open transaction
        self._is_loop = False
        self._may_save_all = False  # no other task writes the order meanwhile
        self._write_tasks()
        self._write_view()
        if plan.handover.has_relay:
            self._write_relay()

    def render(self, **addresses: object) -> dict[str, str]:
        """Return the text of each file, by its path."""
        plan, is_django = self.plan, self.plan.library == "django"
        columns = "".join(_COLUMN.get(plan.library, "").format(label) for label in self.columns)
        url = str(addresses["database"])
        if plan.is_postgres:
            port, name = url.rpartition(":")[2].split("/")
            django = {"ENGINE": "postgresql", "NAME": name, "USER": "suite", "HOST": "127.0.0.1", "PORT": port}
        else:
            django = {
                "ENGINE": "sqlite3",
                "NAME": "shop.db",
                "OPTIONS": {"timeout": 30, "transaction_mode": "IMMEDIATE"},
            }
        django |= {"ENGINE": f"django.db.backends.{django['ENGINE']}", "ATOMIC_REQUESTS": plan.has_atomic_requests}
        values = addresses | {
            "acks_late": plan.acks_late,
            "columns": columns,
            "setup": _DJANGO_SETUP * is_django,
            "django_database": django,
            "dialect": "postgresql" if plan.is_postgres else "sqlite",
            "engine": url.replace("://", "+psycopg://") if plan.is_postgres else "sqlite:///shop.db?timeout=30",
        }
        fixed = {"__init__": "", "base": _BASE, "models": _MODELS[plan.library]}
        fixed |= {"settings": _DJANGO_SETTINGS} if is_django else {}
        return {f"shop/{name}.py": Template(text).substitute(values) for name, text in fixed.items()} | self.modules

    def list_extra_columns(self) -> list[str]:
        """Return the definitions of the columns of `orders` that no model has."""
        return []

    def _write_tasks(self) -> None:
        names = list(self.plan.tasks)
        with self._module("tasks"):
            for name, successor in zip(names, [*names[1:], ""], strict=True):
                self._may_save_all = name == names[0]
                with self._indent(f'\n\n@app.task(name="shop.{name}")\ndef {name}(ref):'), self._connect():
                    if name == names[0] and self.plan.handover is Handover.ONLY_PUBLISH:
                        self._write_effect("ensure_order", ORDER, "sql")
                    self._emit(self._spell("find_order"))
                    for block in self.plan.tasks[name]:
                        self._write_block(block)
                    if successor:
                        self._write_publication(successor)
        self._may_save_all = False

    def _write_block(self, block: Block) -> None:
        guard, label = block.guard, block.label
        loop = self._loop if block.is_loop else nullcontext
        outer_loop, inner_loop = (loop, nullcontext) if guard is Guard.KEY else (nullcontext, loop)
        with outer_loop(), self._transaction() if guard.is_atomic else nullcontext():
            condition = ""
            if guard in (Guard.FLAG_AFTER, Guard.FLAG_BEFORE, Guard.FLAG_IN_TRANSACTION):
                condition = self._spell("unflagged?", label)
            elif guard not in (Guard.NONE, Guard.TRANSACTION):
                name, kind = {Guard.KEY: ("key", "sql"), Guard.LOCK: ("lock", "redis")}.get(guard, ("claim", "sql"))
                self._write_effect(name, label, kind)
                condition = "if is_mine:"
            with self._indent(condition) if condition else nullcontext():
                flag = Step(("update", "save")[block.steps[0].variant % 2], label, block.steps[0].variant // 2)
                if guard is Guard.FLAG_BEFORE:
                    self._write_steps(flag)
                with inner_loop():
                    self._write_steps(*block.steps)
                if guard in (Guard.FLAG_AFTER, Guard.FLAG_IN_TRANSACTION):
                    self._write_steps(flag)

    def _write_view(self) -> None:
        plan, first = self.plan, next(iter(self.plan.tasks))
        before, response, after = _VIEWS[plan.framework]
        with self._module("views"):
            self._emit(f"from shop.tasks import {first}\n{before}")
            with self._indent(f"\n\ndef place_order({'request' * (plan.framework == 'django')}):"):
                self._emit('ref = uuid4().hex\nlog.info("%s requested", ref)')
                with self._connect():
                    self._write_handover(first)
                    self._write_steps(*plan.after_order)
                self._emit(response)
            self._emit(f"\n\n{after}")

    def _write_handover(self, task: str) -> None:
        plan, handover = self.plan, self.plan.handover
        if handover is not Handover.ONLY_PUBLISH:
            with nullcontext() if plan.has_atomic_requests else self._transaction():
                self._write_effect(ORDER, ORDER, "sql")
                self._write_steps(*plan.with_order)
                if handover.has_relay:
                    self._write_effect("enqueue", "", "sql")
                elif handover is Handover.IN_TRANSACTION:
                    self._emit("db.flush()" * (plan.library == "sqlalchemy" and plan.seed % 2))
                    self._write_publication(task)
                elif handover is Handover.ON_COMMIT:
                    self._write_publication(task, _ON_COMMIT[plan.seed % len(_ON_COMMIT)])
        if handover in (Handover.ONLY_PUBLISH, Handover.AFTER_COMMIT):
            self._write_publication(task)
        elif handover is Handover.EAGER_OUTBOX:
            with self._indent("def publish():"):
                self._write_publication(task)
                self._write_effect("dequeue", "", "sql", plan.seed)
            self._emit("transaction.on_commit(publish)" if plan.library == "django" else "publish()")

    def _write_relay(self) -> None:
        first = next(iter(self.plan.tasks))
        with self._module("relay"):
            self._emit(f'from shop.tasks import {first}\n\nlog.info("- relaying")')
            with self._indent("while True:"):
                age = RELAY_AGE if self.plan.handover is Handover.EAGER_OUTBOX else 0
                self._emit(f"time.sleep(0.2)\ndue = time.time() - {age}")
                with self._connect(), self._indent(self._spell("due?")):
                    self._write_publication(first)
                    self._write_effect("dequeue", "", "sql", self.plan.seed)

    def _write_publication(self, task: str, form: str = "{}.delay(ref)") -> None:
        self.sites.append(Site(f"shop.{task}", "publish", self._emit(form.format(task))))

    def _write_steps(self, *steps: Step) -> None:
        for step in steps:
            self._write_effect(step.name, step.label, step.spec.kind, step.variant)

    def _write_effect(self, name: str, label: str, kind: str, variant: int = 0) -> None:
        """Write one effect, and commit it unless a transaction is open. Without a label, it is no part of the truth."""
        site = Site(label, kind, self._emit(self._spell(name, label, variant)))
        self.sites.append(site)
        if kind == "sql" and self._unflushed is not None:
            self._unflushed.append(site)
        elif kind == "sql" and self.plan.library != "django":
            site.places |= self._emit("db.commit()")
        is_column = name in ("update", "save", "claim", "increment", "increment_read")
        self.columns += [label] * is_column
        self.counters += [label] * (name == "increment_shared")
        if label and name != "touch":
            has_items = not is_column and name != "increment_shared"
            self.expected.update((label, item * has_items) for item in range(ITEMS if self._is_loop else 1))

    def _spell(self, name: str, label: str = "", variant: int = 0) -> str:
        forms = _SQL[self.plan.library].get(name) or _OTHERS[name]
        forms = [*forms, _DJANGO_MAIL, _DJANGO_MAIL] if (name, self.plan.library) == ("mail", "django") else forms
        saves_all = self._may_save_all and variant % 3
        return Template(forms[variant % len(forms)]).substitute(
            label=label,
            item="item" if self._is_loop else 0,
            fields="" if saves_all else f'update_fields=["{label}", "touched"]',
            stamp="" if saves_all else 'update_fields=["touched"]',
        )

    def _emit(self, text: str) -> set[str]:
        """Add lines, and return their places."""
        first = len(self._lines)
        self._lines += [("    " * self._depth + line).rstrip() for line in text.splitlines()]
        return self._list_places(first)

    def _list_places(self, first: int) -> set[str]:
        return {f"{self._path}:{index + 1 + _HEADER_LINES}" for index in range(first, len(self._lines))}

    @contextmanager
    def _module(self, name: str) -> Iterator[None]:
        self._path, self._lines = f"shop/{name}.py", []
        yield
        body = "\n".join(self._lines)
        imports = "; ".join(statement for word, statement in _IMPORTS.items() if word in body)
        self.modules[self._path] = f"{imports}\nfrom shop.base import *; from shop.models import *\n{body}\n"

    @contextmanager
    def _indent(self, head: str) -> Iterator[None]:
        self._emit(head)
        self._depth += 1
        yield
        self._depth -= 1

    def _connect(self):
        return nullcontext() if self.plan.library == "django" else self._indent("with connect() as db:")

    @contextmanager
    def _loop(self) -> Iterator[None]:
        with self._indent(f"for item in range({ITEMS}):"):
            self._is_loop = True
            yield
            self._is_loop = False

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        first, self._unflushed = len(self._lines), []
        if self.plan.library == "sqlalchemy":
            yield
            self._emit("db.commit()")
            for site in self._unflushed:  # a session sends a changed object with a later statement, or with the commit
                site.places |= self._list_places(first)
        else:
            with self._indent("with transaction.atomic():" if self.plan.library == "django" else "with db:"):
                yield
        self._unflushed = None


def list_schema(source: Source) -> list[str]:
    """Return the statements that create the database. A trigger notes which order changed a shared counter."""
    is_postgres = source.plan.is_postgres
    entry = f"id {'serial' if is_postgres else 'integer'} PRIMARY KEY, ref text, label text, item integer, note text"
    columns = "".join(f", {label} integer DEFAULT 0" for label in source.columns)
    columns += "".join(f", {definition}" for definition in source.list_extra_columns())
    audit = "INSERT INTO audit VALUES (NEW.ref, NEW.label, NEW.n - OLD.n);"
    function = f"CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {audit} RETURN NEW; END'"
    action = "EXECUTE FUNCTION audit()" if is_postgres else f"BEGIN {audit} END"
    return [
        function if is_postgres else "PRAGMA journal_mode = WAL",
        f"CREATE TABLE orders (ref text PRIMARY KEY, touched timestamp{columns})",
        *(f"CREATE TABLE {table} ({entry})" for table in source.line_tables),
        f"CREATE TABLE receipts ({entry}, UNIQUE (ref, label, item))",
        "CREATE TABLE outbox (ref text PRIMARY KEY, created double precision, sent integer DEFAULT 0)",
        "CREATE TABLE stock (label text PRIMARY KEY, n integer, ref text)",
        "CREATE TABLE audit (ref text, label text, added integer)",
        f"CREATE TRIGGER audit AFTER UPDATE ON stock FOR EACH ROW {action}",
        *(f"INSERT INTO stock VALUES ('{label}', 0, '')" for label in source.counters),  # noqa: S608
    ]
