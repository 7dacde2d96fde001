"""The one Celery application: its options, what its consumer does with a message, and where a broken one goes."""

import logging
import os
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar

import celery
import kombu
from billiard import pool as prefork
from celery import Celery, Task, signals
from celery.app.task import Context
from celery.concurrency import solo
from celery.utils.nodenames import NODENAME_DEFAULT, default_nodename, nodename, nodesplit
from celery.worker import state
from celery.worker.consumer import Consumer
from celery.worker.control import Panel
from kombu.asynchronous import get_event_loop

from comun import entries, queues, store
from comun.dead_letters import DeadLetters
from comun.envelope import REFUSED
from comun.errors import MalformedMessage
from comun.language import _
from comun.log_lines import JsonLines, keep_clean
from comun.loop import insist
from comun.remote import PING
from comun.settings import Settings, shut_out_others

log = logging.getLogger(__name__)
# Tenths of a second that a child of the pool `prefork` waits at its end until its parent has read its results. One that
# is told to stop reads none any more: it would be 30 s.
prefork.GUARANTEE_MESSAGE_CONSUMPTION_RETRY_LIMIT = 10

SERIES = "5.7."  # of Celery and kombu: consumer, strategy and transport build on what these do inside
CELERY_OPTIONS: dict[str, Any] = {
    # JSON only: a pickle is never opened, it goes to the dead letters.
    "task_serializer": "json",
    "accept_content": ["json"],
    "task_ignore_result": True,  # answers travel as messages; a result backend would be a second way
    # A message is acknowledged after its work, so a killed worker's messages come back.
    "task_acks_late": True,
    "task_reject_on_worker_lost": True,
    # 2 or more, with remote control on: with both off kombu 5.7 hangs for ever after a broker restart.
    "worker_prefetch_multiplier": 2,
    "broker_connection_retry": True,
    "broker_connection_retry_on_startup": True,
    "broker_connection_max_retries": None,  # never give up
    "broker_channel_error_retry": True,  # nor on a broker that refuses writes for now, its disk being full
    "task_publish_retry_policy": {"max_retries": 1, "interval_start": 0, "interval_max": 0},  # `insist` has patience
    "worker_consumer": "comun.celery_app:SuiteConsumer",
    "worker_send_task_events": False,
    "worker_hijack_root_logger": True,
    "worker_redirect_stdouts": False,
    "task_create_missing_queues": True,
}


class SuiteConsumer(Consumer):
    """Celery's consumer, except that what it would drop becomes a dead letter and it reconnects within 2 s."""

    class Blueprint(Consumer.Blueprint):
        """Celery's, without the 28 queues that it would make at a RabbitMQ for tasks that are to run later."""

        default_steps: ClassVar = [step for step in Consumer.Blueprint.default_steps if "delayed_delivery" not in step]

    def __init__(self, *args: Any, **named: Any) -> None:
        """Prepare a consumer that obeys no command but a ping, and that listens to no other worker.

        What workers tell one another (mingle, gossip) the suite does not need, and anyone could say it.
        """
        for command in set(Panel.data) - {PING}:
            del Panel.data[command]
        alone = {"without_mingle": True, "without_gossip": True}
        super().__init__(*args, **named | {"worker_options": {**(named.get("worker_options") or {}), **alone}})

    def ensure_connected(self, conn: Any) -> Any:
        """Connect, trying again every 0.5 to 2 seconds (kombu's own pace grows to 30 s)."""
        conn.ensure_connection = partial(conn.ensure_connection, interval_start=0.5, interval_step=0.5, interval_max=2)
        connected = super().ensure_connected(conn)
        # Before the first heartbeat does it: with a key of the wrong type in its way a worker would never get there.
        insist(lambda: entries.put_right(self.app.store))
        return connected

    def on_unknown_task(self, body: Any, message: Any, exc: Exception) -> None:
        """Keep what was refused, which comes for a task that nobody has; refuse what comes for another such task."""
        letter = message.headers.get(REFUSED)
        if letter is None:
            raise MalformedMessage(_("tarea desconocida: {task}", task=exc)) from exc
        self.app.bury(**letter)
        message.ack()

    def on_invalid_task(self, body: Any, message: Any, exc: Exception) -> None:
        """Have a message refused whose headers Celery finds invalid."""
        raise exc


class SuiteTask(Task):
    """A task whose failure is a dead letter: trying again what is malformed can never help."""

    abstract = True

    def start_strategy(self, app: Celery, consumer: Consumer, **named: Any) -> Any:
        """Return what takes a message: with no pool and nothing to say of it, that needs no request and no tracer."""
        if consumer.controller.quiet and isinstance(consumer.pool, solo.TaskPool):
            return partial(self._work, consumer)
        return super().start_strategy(app, consumer, **named)

    def _work(self, consumer: Consumer, message: Any, _body: None, ack: Callable[..., object], *_: Any) -> None:
        """Run the task, then acknowledge. A worker that ends meanwhile does not, and the message comes back."""
        args, kwargs, _embedded = message.payload
        about = {"properties": message.properties, "delivery_info": message.delivery_info, "body": message.payload}
        request = Context(message.headers, args=args, kwargs=kwargs, message=message, headers={}, **about)
        self.request_stack.push(request)
        state.task_reserved(request)  # heartbeat and keeper read there what is in hand, and how much was done
        state.total_count[self.name] += 1
        try:
            self.run(*args, **kwargs)
        except Exception as exc:
            log.exception("task=%s id=%s failed", self.name, request.id)
            self.on_failure(exc, request.id, args, kwargs, None)
        finally:
            state.task_ready(request)
            self.request_stack.pop()
        ack(log, consumer.connection_errors)

    def on_failure(self, exc: Exception, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Keep the message, with the reason."""
        entry = insist(lambda: self.app.queues.taken(self.request))
        queue = self.request.delivery_info["routing_key"]
        self.app.bury(exc, queue=queue, task=self.name, message_id=task_id, entry=entry)


class SuiteCelery(Celery):
    """Celery's application with the suite's configuration; it keeps what its workers cannot handle."""

    def __init__(self, settings: Settings, name: str) -> None:
        """Nothing connects yet. With another series of Celery or kombu, ends the process with a sentence."""
        for library in (celery, kombu):
            if not library.__version__.startswith(SERIES):
                text = _("Hace falta {name} {series}x y hay {found}. Se arregla con: pip install -r requirements.txt")
                raise SystemExit(text.format(name=library.__name__, series=SERIES, found=library.__version__))
        shut_out_others()
        keep_clean()
        super().__init__(name, task_cls=SuiteTask, set_as_current=False)
        self.conf.update(CELERY_OPTIONS | queues.celery_options(settings.broker_url))
        signals.worker_shutting_down.connect(_wake)
        if settings.log_format == "json":
            _have_workers_log(JsonLines(name))
        self._settings = settings
        self.store = store.connect(settings.store)
        self.queues = queues.connect(settings.broker_url, self.store)

    def Worker(self, *, hostname: str | None = None, **options: Any) -> Any:
        """Make a worker as Celery does, but called by its role and process unless it is given a name.

        Celery calls all of them by the machine alone, and warns of each whenever it asks who is there.
        """
        name, host = nodesplit(default_nodename(hostname))
        name = f"{self.main}-{os.getpid()}" if name == NODENAME_DEFAULT else name
        return self.subclass_with_self("celery.apps.worker:Worker")(hostname=nodename(name, host), **options)

    def __reduce__(self) -> tuple[Any, ...]:
        """Be made anew in a process that a pool spawns."""
        return type(self), (self._settings, self.main)

    def bury(self, exc: Exception, **letter: Any) -> None:
        """Put an entry of a queue among the dead letters, waiting for the store if need be."""
        letter["reason"] = f"{type(exc).__name__}: {exc}"
        log.warning("dead_letter queue=%(queue)s task=%(task)s reason=%(reason)s", letter)
        insist(lambda: DeadLetters(self.store).bury(**letter))


def _wake(**_: Any) -> None:
    """Let a worker that is told to stop look at once: its loop waits up to a second for the next message.

    From another thread, because the loop's own is in a signal handler here and may hold the lock that this takes.
    """
    if loop := get_event_loop():
        threading.Thread(target=loop.call_soon, args=(bool,), daemon=True).start()


def _have_workers_log(formatter: logging.Formatter) -> None:
    """Give the loggers that Celery sets up when a worker starts another format."""

    def change(logger: logging.Logger, **_: Any) -> None:
        for handler in logger.handlers:
            handler.setFormatter(formatter)

    for ready in (signals.after_setup_logger, signals.after_setup_task_logger):
        ready.connect(change, weak=False)
