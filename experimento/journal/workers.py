"""The recorded delivery settings of a Celery worker. Durations are in seconds, and times in epoch seconds."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from experimento.runs.validation import Integer, Number, Text


@dataclass(frozen=True, slots=True)
class TaskSettings:
    """The effective settings of one task in one worker. The defaults are Celery's."""

    acks_late: bool = False
    reject_on_worker_lost: bool = False
    retry_on_worker_lost: bool | None = None  # None: this version of Celery has no such setting
    acks_on_failure: bool = True
    acks_on_timeout: bool = True
    time_limit: Number | None = None
    soft_time_limit: Number | None = None
    expires: Number | None = None
    ignore_result: bool = False
    serializer: Text = "json"


@dataclass(frozen=True, slots=True)
class Worker:
    """One life of a worker's main process."""

    host: Text
    process: Text  # as in the journal's lines: `PID.START_TIME-PID_NAMESPACE-TOKEN`
    node: Text = ""  # `celery@host`
    started: Number = 0.0
    stopped: Number | None = None  # None: it is still running, or it was killed
    reconnected: tuple[Number, ...] = ()  # when it noticed that it had reconnected to the broker
    versions: Mapping[Text, Text] = field(default_factory=dict)  # of celery, kombu and python
    transport: Text = ""  # kombu's driver type: `redis`, `amqp`, `sqs`…
    broker_url: Text = ""  # with `***@` for any login, and without the query
    broker_options: Mapping[Text, Any] = field(default_factory=dict)  # only those that locate keys, such as the prefix
    visibility_timeout: Number | None = None  # None: the transport has none
    persistent_messages: bool = True  # `task_default_delivery_mode`; only RabbitMQ uses it
    pool: Text = ""  # `prefork`, `solo`, `thread`, `gevent` or `eventlet`
    concurrency: Integer | None = None
    prefetch_multiplier: Integer | None = None
    result_backend: Text = ""  # `redis`, `database`, `rpc`…; empty without one
    result_backend_url: Text = ""  # masked like `broker_url`
    result_backend_options: Mapping[Text, Any] = field(default_factory=dict)
    result_expires: Number | None = None  # None: results never expire
    chord_expires: Number | None = None  # of a chord's counter: `result_chord_expires` if set, else `result_expires`
    accept_content: tuple[Text, ...] = ()
    queues: tuple[Text, ...] = ()
    transient_queues: tuple[Text, ...] = ()  # those declared with `durable=False`
    defaults: TaskSettings = TaskSettings()
    tasks: Mapping[Text, TaskSettings] = field(default_factory=dict)  # all registered tasks, Celery's own too
    is_alive: bool | None = None  # when the record was read; None: on another host or in another container
    stopping: Number | None = None  # when a signal told it to shut down
    can_pause: bool | None = None  # None: its celery_accounting has no pauses, and does not record `stopping`

    @property
    def key(self) -> str:
        """The name of this process in an account's tasks, such as `Task.receiver`."""
        return f"{self.host}/{self.process}"

    @property
    def pid(self) -> int:
        return int(self.process.partition(".")[0])

    @property
    def role(self) -> tuple[str, str, tuple[str, ...]]:
        """The identity that a restart keeps. The node name is not enough: by default all workers of a host share it."""
        return self.host, self.node, self.queues

    @property
    def uses_rabbitmq(self) -> bool:
        return self.transport == "amqp"

    @property
    def was_killed(self) -> bool:
        """Whether it is known to have ended without shutting down."""
        return self.is_alive is False and self.stopped is None

    @property
    def own_tasks(self) -> dict[str, TaskSettings]:
        """The application's tasks, without Celery's built-in ones."""
        return {name: settings for name, settings in self.tasks.items() if not name.startswith("celery.")}

    def task(self, name: str) -> TaskSettings:
        """Return the settings of a task, or the application's defaults if this worker does not have it."""
        return self.tasks.get(name, self.defaults)


def select_current_workers(workers: Iterable[Worker]) -> list[Worker]:
    """Return the workers that may be running, or if there are none, the latest life of each role."""
    ordered = sorted(workers, key=lambda worker: worker.started)
    running = [worker for worker in ordered if worker.is_alive is not False]
    return running or list({worker.role: worker for worker in ordered}.values())


def collect_versions(workers: Iterable[Worker]) -> dict[str, str]:
    """Return the versions of Celery, kombu and Python. Those that differ between workers are joined with slashes."""
    numbers: dict[str, set[str]] = {}
    for worker in workers:
        for name, number in worker.versions.items():
            numbers.setdefault(name, set()).add(number)
    return {name: " / ".join(sorted(values)) for name, values in numbers.items()}
