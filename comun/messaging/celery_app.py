"""The suite's Celery application: its options, its consumer, and dead letters for messages that cannot be run."""

import logging
import os
import re
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import Any

import celery
import kombu
import redis
from billiard import pool as prefork
from celery import Celery, Task, signals
from celery.app.amqp import AMQP
from celery.exceptions import TimeLimitExceeded, WorkerShutdown
from celery.utils.imports import import_from_cwd
from celery.utils.nodenames import NODENAME_DEFAULT, default_nodename, nodename, nodesplit
from celery.worker import state
from celery.worker.consumer import Consumer
from celery.worker.control import Panel
from celery.worker.request import Request
from kombu.asynchronous import get_event_loop
from kombu.connection import Connection

from comun import store
from comun.config.settings import Settings, isolate_environment
from comun.errors import ConfigurationError, MalformedMessage, StoreUnavailable
from comun.i18n.language import _, use_session_language
from comun.log_lines import JsonLines, install_record_factory
from comun.messages import QUEUES, Route
from comun.messaging import queues, remote_control
from comun.messaging.code_watch import describe_exception
from comun.messaging.dead_letters import DeadLetters
from comun.messaging.envelope import REFUSED
from comun.messaging.interface import ENTRY, Queues
from comun.role_start import qualify_module_name
from comun.store import entries
from comun.store import requirements as store_requirements
from comun.store.retry import Loop, retry_with_backoff

log = logging.getLogger(__name__)
# How long an exiting prefork child waits for its parent to read its results, in tenths of a second. A parent that is
# shutting down reads none, so the default would delay shutdown by 30 s.
prefork.GUARANTEE_MESSAGE_CONSUMPTION_RETRY_LIMIT = 10

SERIES = "5.7."  # the Celery and kombu series whose private APIs the suite is tested against
RENEWAL_PERIOD = 20.0  # seconds between two renewals of unacknowledged messages: a third of the visibility timeout
BAD_CONFIGURATION = 64  # exit code, as in `experimento.exits`
SUITE_TASKS = frozenset(route.task for route in Route)
CELERY_OPTIONS: dict[str, Any] = {
    # JSON only: a pickled message is never loaded and becomes a dead letter.
    "task_serializer": "json",
    "accept_content": ["json"],
    "task_routes": {route.task: {"queue": route.queue} for route in Route},
    # Acknowledge after the task runs, so that a killed worker's messages are redelivered.
    "task_acks_late": True,
    "task_reject_on_worker_lost": True,
    # Keep this at 2 or more, and remote control on. With neither, kombu 5.7 hangs after a broker restart.
    "worker_prefetch_multiplier": 2,
    "broker_connection_retry": True,
    "broker_connection_retry_on_startup": True,
    "broker_connection_max_retries": None,  # retry forever
    "broker_channel_error_retry": True,  # also retry while the broker refuses writes, as with a full disk
    "worker_consumer": "comun.messaging.celery_app:SuiteConsumer",
    "worker_proc_alive_timeout": 60,  # a spawned child imports the launcher, which can take longer than Celery's 4 s
    "worker_redirect_stdouts": False,
}


class SuiteConsumer(Consumer):
    """A Celery consumer that dead-letters messages instead of dropping them, and reconnects within 2 s."""

    _keeper: Loop | None = None

    def ensure_connected(self, conn: Any) -> Any:
        """Connect, retrying every 0.5 to 2 seconds (kombu's default backoff grows to 30 s)."""
        conn.ensure_connection = partial(conn.ensure_connection, interval_start=0.5, interval_step=0.5, interval_max=2)
        connected = super().ensure_connected(conn)
        if not self.restart_count:
            try:
                with use_session_language():
                    retry_with_backoff(lambda: store_requirements.check(self.app.settings))
                for check in self.app.start_checks:
                    retry_with_backoff(check)
            except ConfigurationError as exc:
                with use_session_language():
                    log.critical(_("Configuración: {why}", why=exc))
                raise WorkerShutdown(BAD_CONFIGURATION) from None
        # Heartbeats also repair keys, but a key of the wrong type could block the worker before its first one.
        retry_with_backoff(lambda: entries.repair_keys(self.app.store))
        retry_with_backoff(self.app.note_own_tasks)
        return connected

    def create_task_handler(self, *args: Any) -> Any:
        """Turn on validation in the channel that carries tasks; Celery calls this once for each connection."""
        self._held = self.task_consumer.channel.carry_tasks(self.task_consumer)
        self._keeper = self._keeper or Loop("keeper", self._bury_message, lambda: RENEWAL_PERIOD).start()
        return super().create_task_handler(*args)

    def _bury_message(self) -> None:
        renew_visibility(self.app.queues, *self._held)

    def on_unknown_task(self, body: Any, message: Any, exc: Exception) -> None:
        """Store the message as a dead letter. Entries that the transport refused also arrive here."""
        if letter := message.headers.get(REFUSED):
            self.app.bury(**letter)
            message.ack()
            for request in tuple(state.reserved_requests):  # if Celery's tracer raised, the task still counts as active
                if request.message.delivery_tag == message.delivery_tag:
                    state.task_ready(request)
            signals.task_rejected.send(sender=self, message=message, exc=letter["exc"])
            return
        name = message.headers["task"]
        if retry_with_backoff(lambda: self.app.forward_to_owner(message)):
            message.ack()
            return
        unknown = MalformedMessage(_("tarea desconocida: {task}", task=repr(name[:64])))
        self.app.bury(unknown, **_build_letter(message, name, message.headers["id"]))
        super().on_unknown_task(body, message, exc)

    def on_invalid_task(self, body: Any, message: Any, exc: Exception) -> None:
        """Re-raise, so that the transport refuses a message whose headers Celery rejects."""
        raise exc


class SuiteRequest(Request):
    """A request that writes the dead letter for a task killed at its hard time limit."""

    def on_timeout(self, soft: bool, timeout: float) -> None:
        if not soft:
            self.app.bury(TimeLimitExceeded(timeout), **_build_letter(self.message, self.type, self.id))
        super().on_timeout(soft, timeout)


class SuiteTask(Task):
    """A task whose final failure is kept as a dead letter."""

    Request = SuiteRequest

    def on_failure(self, exc: Exception, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Store a dead letter, unless the task lists the error in `throws` or was run locally."""
        if ENTRY in (self.request.properties or ()) and not isinstance(exc, tuple(self.throws)):
            self.app.bury(exc, **_build_letter(self.request, self.name, task_id))


class SuiteConnection(Connection):
    """A connection that shows its URL with the standard scheme, by which tools such as Flower choose their client."""

    def as_uri(self, *args: Any, **options: Any) -> str:
        return re.sub("^suite(-amqp)?", lambda alias: "amqp" if alias[1] else "redis", super().as_uri(*args, **options))


class SuiteAmqp(AMQP):
    Connection = SuiteConnection

    @cached_property
    def send_task_message(self) -> Callable[..., Any]:
        """Also note each queue of the user's that gets a task: the documented ACL allows no search for them."""
        send = super().send_task_message

        def send_and_note(producer: Any, name: str, message: Any, **options: Any) -> Any:
            result = send(producer, name, message, **options)
            queue = getattr(options.get("queue"), "name", options.get("queue"))
            if queue and queue not in QUEUES:
                with suppress(StoreUnavailable, redis.RedisError), store.translate_errors():  # the task is sent
                    self.app.store.hset(store.USER_QUEUES, queue, name)
            return result

        return send_and_note


class SuiteCelery(Celery):
    """A Celery application with the suite's configuration and dead letters."""

    def __init__(self, settings: Settings, name: str) -> None:
        """`name` is also the default queue. Does not connect. Exits if Celery or kombu is not of SERIES."""
        for library in (celery, kombu):
            if not library.__version__.startswith(SERIES):
                text = _("Hace falta {name} {series}x y hay {found}. Se arregla con: pip install -r requirements.lock")
                raise SystemExit(text.format(name=library.__name__, series=SERIES, found=library.__version__))
        isolate_environment()
        install_record_factory()
        super().__init__(name, task_cls=SuiteTask, amqp=SuiteAmqp, set_as_current=False)
        self.conf.update(CELERY_OPTIONS | queues.build_celery_options(settings.broker_url), task_default_queue=name)
        signals.worker_shutting_down.connect(_wake)
        if settings.log_format == "json":
            _set_worker_formatter(JsonLines(name))
        self.settings = settings
        # A worker calls these before its first message. It waits while one fails, and ends at a ConfigurationError.
        self.start_checks: list[Callable[[], object]] = []
        self.store = store.connect(settings.store)
        self.queues = queues.connect(settings.broker_url, self.store)

    @property
    def store_url(self) -> str:
        """The store's URL in Celery's syntax, for use as `result_backend`."""
        url = self.settings.store
        if not url.startswith("rediss://"):
            return url.replace("unix://", "redis+socket://").replace("?db=", "?virtual_host=")
        if "ssl_cert_reqs=" in url:
            return url
        return f"{url}{'&' if '?' in url else '?'}ssl_cert_reqs=required"  # Celery's backend has no default

    def gen_task_name(self, name: str, module: str) -> str:
        """Name a task that has no `name=`, alike in every process, whichever folder that was started in."""
        full_name = qualify_module_name(module)
        if full_name != module:
            return f"{full_name}.{name}"
        return str(super().gen_task_name(name, module))

    def has_user_tasks(self) -> bool:
        """Tell whether any task is registered besides the suite's and Celery's own."""
        return bool(self._list_user_tasks())

    def _list_user_tasks(self) -> list[str]:
        return [name for name in self.tasks if name not in SUITE_TASKS and not name.startswith("celery.")]

    def list_user_queues(self) -> dict[str, list[str]]:
        """Return the queues besides the suite's that the user's tasks declare, each with the names of those tasks.

        A task declares one with its own `queue=`, through `task_routes`, or in its entry of `beat_schedule`.
        """
        names = self._list_user_tasks()
        declared = [(name, getattr(self.tasks[name], "queue", None)) for name in names]
        with suppress(LookupError, TypeError, AttributeError):  # beat reports an invalid schedule
            for entry in self.conf.beat_schedule.values():
                if queue := entry.get("options", {}).get("queue"):
                    declared.append((entry["task"], queue))

        tasks_by_queue: dict[str, list[str]] = {}
        for name, queue in declared:
            if name not in names:
                continue
            with suppress(Exception):  # a user's router may need the arguments of a real call
                route = self.amqp.router.route({"queue": queue} if queue else {}, name, task_type=self.tasks[name])
                tasks_by_queue.setdefault(route["queue"].name, []).append(name)
        return {queue: sorted({*tasks}) for queue, tasks in tasks_by_queue.items() if queue not in QUEUES}

    def note_own_tasks(self) -> None:
        """Store that this role has the tasks that declare a queue, in case another role declares that queue too."""
        if names := [name for names in self.list_user_queues().values() for name in names]:
            self.store.hset(store.TASK_ROLES, mapping=dict.fromkeys(names, str(self.main)))

    def forward_to_owner(self, message: Any) -> bool:
        """Send an unknown task from a user's queue to the role that has it. Return whether there is one.

        If the platform and the receptor both declare `emails`, each worker gets some of the other's tasks.
        """
        entry, length = message.properties.get(ENTRY, (b"", 0))
        if message.delivery_info["routing_key"] in QUEUES or not entry or len(entry) < length:
            return False
        owner = entries.fetch_reply(self.store, "HGET", store.TASK_ROLES, message.headers["task"])
        if owner not in QUEUES or owner == self.main:
            return False
        self.queues.put([(owner, entry)])
        return True

    def Worker(self, *, hostname: str | None = None, **options: Any) -> Any:
        """Create a worker whose default node name is `role-pid@host`.

        Celery's default name is the same for every worker on a host, which causes duplicate node warnings. Mingle and
        gossip stay off: the suite does not need them, and their messages are not validated.
        """
        name, host = nodesplit(default_nodename(hostname))
        name = f"{self.main}-{os.getpid()}" if name == NODENAME_DEFAULT else name
        options |= {"hostname": nodename(name, host), "without_mingle": True, "without_gossip": True}
        worker = self.subclass_with_self("celery.apps.worker:Worker")(**options)
        remote_control.restrict(Panel, control=self.settings.worker_control)
        if options.get("quiet"):
            _omit_task_lines(keep_users=self.has_user_tasks())
        return worker

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle by reference, like a function: a spawned pool child imports the launcher, and so has every task."""
        references = [
            (module.__name__, name)  # not its key: a launcher may have two, and must be imported by one
            for module in tuple(sys.modules.values())
            for name, value in tuple(getattr(module, "__dict__", {}).items())
            if value is self
        ]
        if not references:
            return type(self), (self.settings, self.main)
        # The transport options can hold a class that cannot be pickled; the launcher sets them again.
        changes = {key: value for key, value in self.conf.changes.items() if key != "broker_transport_options"}
        return _import_app, (references, changes)

    def bury(self, exc: Exception, **letter: Any) -> None:
        """Store a queue entry as a dead letter, retrying until the store is available."""
        letter["reason"] = describe_exception(exc)
        log.warning("dead_letter queue=%(queue)s task=%(task)s reason=%(reason)s", letter)
        retry_with_backoff(lambda: DeadLetters(self.store).bury(**letter))


def renew_visibility(queues: Queues, *held: str) -> None:
    """Renew the visibility timeout of running tasks and of other `held` delivery tags, such as those of ETA tasks."""
    if tags := [*held, *(request.message.delivery_tag for request in tuple(state.reserved_requests))]:
        queues.keep(tags)


def _build_letter(message_or_request: Any, task: str, message_id: str) -> dict[str, Any]:
    """Return the fields of a dead letter for a kombu message or a task's request."""
    entry, length = message_or_request.properties.get(ENTRY, (b"", 0))
    queue = message_or_request.delivery_info["routing_key"]
    return {"queue": queue, "task": task, "message_id": message_id, "entry": entry, "length": length}


def _import_app(locations: list[tuple[str, str]], changes: dict[str, Any]) -> SuiteCelery:
    """Import each module that holds the application (any of them may add tasks), and apply the parent's settings."""
    apps: list[Any] = [getattr(import_from_cwd(module), name, None) for module, name in locations]
    app: SuiteCelery = next(filter(None, apps))
    app.conf.update(changes)
    return app


def _omit_task_lines(*, keep_users: bool) -> None:
    """Drop Celery's "received" and "succeeded" lines. By level, which is cheaper, unless a user's tasks keep theirs."""
    for logger in map(logging.getLogger, ("celery.worker.strategy", "celery.app.trace")):
        if keep_users:
            logger.addFilter(_is_shown)
        else:
            logger.setLevel(logging.WARNING)


def _is_shown(record: logging.LogRecord) -> bool:
    return record.levelno > logging.INFO or getattr(record, "data", {}).get("name") not in SUITE_TASKS


def _wake(**_: Any) -> None:
    """Wake the event loop at shutdown; otherwise it waits up to a second for the next message.

    This uses another thread, because the loop's thread is in a signal handler and may hold the lock that `call_soon`
    takes.
    """
    if loop := get_event_loop():
        threading.Thread(target=loop.call_soon, args=(bool,), daemon=True).start()


def _set_worker_formatter(formatter: logging.Formatter) -> None:
    """Set `formatter` on the loggers that Celery configures when a worker starts."""

    def change(logger: logging.Logger, **_: Any) -> None:
        for handler in logger.handlers:
            handler.setFormatter(formatter)

    for signal in (signals.after_setup_logger, signals.after_setup_task_logger):
        signal.connect(change, weak=False)
