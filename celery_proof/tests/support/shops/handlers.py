"""Choose from a seed how an application retries and handles errors, and write that code around its effects."""

import random
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from enum import Enum, IntEnum, auto

from celery_proof.tests.support.shops.error_plan import ErrorPlan
from celery_proof.tests.support.shops.plan import Handover, Step, choose
from celery_proof.tests.support.shops.source import ORDER, Site, Source
from celery_proof.tests.support.shops.tracers import render_tracing

VIEW = "web"  # the view's name in the log and in the report
FAILURE = "failure"  # the label of a row that records an error


class State(IntEnum):
    """The values of the column `<task>_state`."""

    NEW = 0
    DONE = 1  # so that it counts as one effect
    PROCESSING = 2
    FAILED = 3


class Handler(Enum):
    """What surrounds one effect, or all those of a task."""

    NONE = auto()
    TENACITY = auto()
    SWALLOW = auto()
    RECORD = auto()  # inserts a row, and goes on
    RECORD_AND_RAISE = auto()
    IGNORE = auto()  # raises Celery's `Ignore`
    RETRY = auto()  # calls `self.retry`


_VIEW_HANDLERS = {Handler.NONE: 7, Handler.TENACITY: 2, Handler.SWALLOW: 1.5, Handler.RECORD: 1}
_STEP_HANDLERS = _VIEW_HANDLERS | {Handler.RETRY: 1, Handler.IGNORE: 0.3}
_TASK_HANDLERS = dict.fromkeys(Handler, 1) | {Handler.NONE: 6, Handler.RETRY: 3, Handler.TENACITY: 0}
_AUTORETRY = {
    "": 6,
    ", autoretry_for=(Exception,)": 2,  # waits 180 s
    ", autoretry_for=(Exception,), retry_backoff=True, max_retries=2": 1,
    ", autoretry_for=({narrow},), max_retries=2": 2,
    ", autoretry_for=({narrow},), max_retries=None": 0.7,
}
_ERRORS = {  # by the kind of effect; some catch only a part of its errors
    "sql": ["OperationalError"],
    "mail": ["smtplib.SMTPException", "OSError"],
    "http": ["OSError, httpx.HTTPError", "requests.Timeout, httpx.TimeoutException, TimeoutError"],
    "redis": ["redis.RedisError", "redis.ConnectionError"],
    "file": ["OSError"],
    "publish": ["BrokerError"],
}
_MODELS = {
    "django": "from django.db import OperationalError\n"
    'class Failure(Entry):\n    class Meta:\n        db_table = "failures"',
    "sqlalchemy": "from sqlalchemy.exc import OperationalError\n"
    'class Failure(Entry, Model):\n    __tablename__ = "failures"',
    "sqlite3": "from sqlite3 import OperationalError",
}
_SET_STATE = {  # each returns the number of rows
    "django": "Order.objects.filter(pk=ref, {0}__in={2}).update({0}={1})",
    "sqlalchemy": "db.execute(update(Order).where(Order.ref == ref, Order.{0}.in_({2})).values({0}={1})).rowcount",
    "sqlite3": 'db.execute("UPDATE orders SET {0} = ? WHERE ref = ? AND {0} IN {2}", ({1}, ref)).rowcount',
}
_LOG_VIEW_FAILURE = {
    "django": "from django.core.signals import got_request_exception\ngot_request_exception.connect(log_view_failure)",
    "flask": "from flask import got_request_exception\ngot_request_exception.connect(log_view_failure)",
    "fastapi": "from fastapi import Response\n"
    "web.exception_handler(Exception)(lambda *_arguments: log_view_failure() or Response(status_code=500))",
}
_HELPERS = f"""
import json
import time
from datetime import timedelta
from pathlib import Path

import requests
from celery.exceptions import Ignore, Retry, SoftTimeLimitExceeded
from kombu.exceptions import OperationalError as BrokerError

import shop.tracing


def make_session(**options):
    retry = requests.adapters.Retry(total=2, status_forcelist=[503], **options)
    session = requests.Session()
    session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retry))
    return session


def log_view_failure(*_arguments, **_others):
    ref = Path("history.log").read_text().rpartition(" requested")[0].split()[-1]
    log.info("%s FAILURE {VIEW} -", ref)


@signals.after_task_publish.connect
def log_publication(sender, headers, body, **_others):
    log.info("%s published %s %s", body[0][0], sender, headers["id"])


@signals.task_postrun.connect
def log_end(sender, task_id, args, state, **_others):
    log.info("%s %s %s %s", args[0], state, sender.name, task_id)


@signals.task_prerun.connect
def wait_for_snapshot(sender, task_id, args, **_others):
    history = Path("history.log").read_text()
    ends = ["SUCCESS", "FAILURE", "IGNORED"] + ["RUNNING"] * bool(sender.time_limit)  # a killed run logs no end
    if any(f"{{args[0]}} {{state}} {{sender.name}}" in history for state in ends):
        now = time.time()
        log.info("%s waiting", now)
        while not Path(f"snapshots/{{now}}").exists():
            time.sleep(0.005)
    log.info("%s RUNNING %s %s", args[0], sender.name, task_id)
"""


class HandlingSource(Source):
    """An application with retries, handlers, locks and states."""

    line_tables = ("lines", "failures")

    def __init__(self, plan: ErrorPlan) -> None:
        self._chance = random.Random(f"handlers {plan.seed}")
        self.labels: dict[str, set[str]] = {}  # of the effects of each task, and of the view
        super().__init__(plan)

    def render(self, **addresses: object) -> dict[str, str]:
        files = super().render(**addresses)
        files["shop/base.py"] += _HELPERS
        files["shop/models.py"] += _MODELS[self.plan.library]
        files["shop/views.py"] += _LOG_VIEW_FAILURE[self.plan.framework]
        files["shop/tracing.py"] = render_tracing(self.plan.tracer, self.plan.seed, addresses["collector_port"])
        if self.plan.framework == "django":  # or the first request would wait for the import of a tracer or an SDK
            files["shop/settings.py"] += 'WSGI_APPLICATION = "shop.views.web"\n'
            files["shop/views.py"] += "\nfrom django.core.wsgi import get_wsgi_application as load\nweb = load()"
        return files

    def _write_view(self) -> None:
        first_site = len(self.sites)
        super()._write_view()
        self.labels[VIEW] = {site.label for site in self.sites[first_site:]} | {"shop.fulfil"}

    def _write_tasks(self) -> None:
        names = list(self.plan.tasks)
        with self._module("tasks"):
            for name, successor in zip(names, [*names[1:], ""], strict=True):
                first_site = len(self.sites)
                self._write_task(name, successor)
                self.labels[f"shop.{name}"] = {site.label for site in self.sites[first_site:]}

    def _write_task(self, name: str, successor: str) -> None:
        chance = self._chance
        [block] = self.plan.tasks[name]
        kind = chance.choice(block.steps).spec.kind
        exclusion = choose(chance, {nullcontext: 2, self._hold_lock: 1, self._hold_state: 1})
        options = choose(chance, _AUTORETRY).format(narrow=chance.choice(_ERRORS[kind]))
        if chance.random() < 0.2:
            options += f", on_failure=clean_up_{name}"
            head = f"\n\ndef clean_up_{name}(self, error, task_id, args, kwargs, info):\n    [ref] = args"
            with self._indent(head), self._connect():
                self._reset_connection()
                if exclusion == self._hold_lock:
                    self._emit(self._spell("unlock", f"{name}_lock"))
                elif exclusion == self._hold_state:
                    self._write_state(name, State.FAILED)
                else:
                    self._write_failure()
        with self._define_task(name, options), self._handle(_TASK_HANDLERS, kind), exclusion(name):
            self._write_block(block)
            if successor:
                self._write_publication(successor)

    @contextmanager
    def _define_task(self, name: str, options: str) -> Iterator[None]:
        head = f'\n\n@app.task(name="shop.{name}", bind=True{options})\ndef {name}(self, ref):'
        with self._indent(head), self._connect():
            if name == "fulfil" and self.plan.handover is Handover.ONLY_PUBLISH:
                self._write_effect("ensure_order", ORDER, "sql")
            yield

    @contextmanager
    def _hold_lock(self, task: str) -> Iterator[None]:
        label = f"{task}_lock"
        acquire, release = self._chance.choice([("lock", self._spell("unlock", label)), ("acquire", "lock.release()")])
        self._emit(f"{self._spell(acquire, label)}\nif not is_mine:\n    return")
        has_finally = self._chance.random() < 0.5
        with self._indent("try:") if has_finally else nullcontext():
            yield
        self._emit(f"finally:\n    {release}" if has_finally else release)

    @contextmanager
    def _hold_state(self, task: str) -> Iterator[None]:
        self.columns.append(f"{task}_state")
        self.expected[f"{task}_state", 0] = 1
        self._write_state(task, State.PROCESSING)
        self._emit("if not is_mine:\n    return")
        after_error = self._chance.choice([None, None, State.NEW, State.FAILED, State.FAILED])
        with nullcontext() if after_error is None else self._indent("try:"):
            yield
        if after_error is not None:
            with self._indent("except Exception:"):
                self._reset_connection()
                self._write_state(task, after_error)
                self._emit("raise")
        self._write_state(task, State.DONE)
        self.sites.append(Site(f"{task}_state", "sql"))

    def _write_state(self, task: str, state: State) -> None:
        is_claim = state is State.PROCESSING
        sources = (State.NEW.value, State.FAILED.value if is_claim else State.PROCESSING.value)
        statement = _SET_STATE[self.plan.library].format(f"{task}_state", state.value, sources)
        self._write_committed(f"{'is_mine = ' * is_claim}{statement}  # {state.name}")

    def _write_failure(self) -> None:
        """Record an error. One application in four does so in a table that also holds its work."""
        statement = self._spell("insert", FAILURE)
        if self.plan.seed % 4:
            statement = statement.replace("Line", "Failure").replace("lines", "failures")
        self._write_committed(statement)

    def _write_committed(self, statement: str) -> None:
        self._emit(statement + "\ndb.commit()" * (self.plan.library != "django"))

    def _reset_connection(self) -> None:
        if self.plan.library != "django":
            self._emit("db.rollback()")
        elif self._path == "shop/tasks.py":
            self._emit("connection.close_if_unusable_or_obsolete()")

    def _write_steps(self, *steps: Step) -> None:
        for step in steps:
            with nullcontext() if step in self.plan.with_order else self._handle_step(step.spec.kind):
                super()._write_steps(step)

    def _write_publication(self, task: str, *form: str) -> None:
        with nullcontext() if form else self._handle_step("publish"):
            super()._write_publication(task, *form)

    def _handle_step(self, kind: str):
        if self._unflushed is not None or self._path == "shop/relay.py":
            return nullcontext()
        return self._handle(_STEP_HANDLERS if self._path == "shop/tasks.py" else _VIEW_HANDLERS, kind)

    @contextmanager
    def _handle(self, weights: dict[Handler, float], kind: str) -> Iterator[None]:
        handler = choose(self._chance, weights)
        errors = "Exception" if self._chance.random() < 0.6 else f"({self._chance.choice(_ERRORS[kind])})"
        if handler is Handler.NONE:
            yield
        elif handler is Handler.TENACITY:
            options = f"stop=tenacity.stop_after_attempt(3), retry=tenacity.retry_if_exception_type({errors})"
            options += ', before_sleep=lambda _state: log.info("%s attempted - -", ref)'
            with self._indent(f"@tenacity.retry({options}, reraise=True)\ndef attempt():"):
                if kind == "sql":
                    self._reset_connection()
                yield
            self._emit("attempt()")
        else:
            first_line = len(self._lines)
            with self._indent("try:"):
                yield
            if any("self.retry" in line for line in self._lines[first_line:]):
                self._emit("except Retry:\n    raise")
            with self._indent(f"except {errors} as error:"):
                self._write_handler(handler)

    def _write_handler(self, handler: Handler) -> None:
        self._reset_connection()
        if handler in (Handler.RECORD, Handler.RECORD_AND_RAISE):
            self._write_failure()
        retry_options = self._chance.choice(["", ", countdown=30, max_retries=2"])
        endings = {
            Handler.RECORD_AND_RAISE: "raise",
            Handler.IGNORE: "raise Ignore()",
            Handler.RETRY: f"raise self.retry(exc=error{retry_options})",
        }
        self._emit(endings.get(handler, 'logging.warning("Going on after %r", error)'))

    def _spell(self, name: str, label: str = "", variant: int = 0) -> str:
        return self._vary_call(super()._spell(name, label, variant))

    def _vary_call(self, code: str) -> str:
        if code.startswith("requests."):  # by default, urllib3 does not repeat a POST that it has sent
            client = self._chance.choice(["requests", "make_session()", "make_session(allowed_methods=None)"])
            code = client + code.removeprefix("requests")
        return code.removesuffix(".raise_for_status()") if self._chance.random() < 0.25 else code
