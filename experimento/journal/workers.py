"""The recorded delivery settings of a Celery worker. Durations are in seconds, and times in epoch seconds."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import combinations
from typing import Any

from celery_accounting.effects.record import Effect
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
    overrides: tuple[Text, ...] = ()  # the acknowledgement options that the task sets itself
    retry_delay: Number | None = None  # the longest that its options and its `retry()` calls state
    has_computed_delay: bool = False  # a `retry()` call has a delay that only the run decides
    default_retry_delay: Number | None = 180.0
    rate_limit: Number | None = None  # runs per second


@dataclass(frozen=True, slots=True)
class Site:
    """The end of the statements that create or configure the `Celery` object in one function."""

    module: Text
    function: Text
    variable: Text  # empty if the function gives the object no name
    line: Integer
    indent: Text


@dataclass(frozen=True, slots=True)
class Configuration:
    """Where and how an application writes its settings. Settings are named as in Celery's documentation."""

    names: Mapping[Text, Text] = field(default_factory=dict)  # setting → its spelling, if this Celery has it
    module: Text = ""  # Django's settings, or the module of `config_from_object`; empty if there is none
    in_module: tuple[Text, ...] = ()  # the settings that this module assigns
    in_code: tuple[Text, ...] = ()  # those that an assignment in the module could not replace or extend
    app_module: Text = ""  # where the `Celery` object is; empty if no module has it in a variable
    app_variable: Text = ""
    has_annotations: bool = False
    ignored: Mapping[Text, Text] = field(default_factory=dict)  # a name without effect → what it was meant to be
    ignored_timeout: Number | None = None  # a visibility timeout written under such a name
    is_django: bool = False
    sites: tuple[Site, ...] = ()  # the function that configures the object; several if the source does not tell which
    is_set_in_app_module: bool = False  # the top level of `app_module` configures the object last
    installed: tuple[Text, ...] = ()  # those of these modules that an upgrade of their package overwrites
    beyond_loader: tuple[Text, ...] = ()  # the settings that a loader in `CELERY_LOADER` could not change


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
    can_pause: bool | None = None  # None in an old record, which also lacks `stopping`
    records_effects: bool = False
    intervals: Mapping[Text, Number | None] = field(default_factory=dict)  # of the tasks in `beat_schedule`, if known
    # An old record lacks the rest. The defaults predict no risk, so check `configuration` first.
    configuration: Configuration | None = None
    has_event_loop: bool | None = None
    restore_period: Number | None = None  # between two searches for overdue messages in Redis
    ack_emulation: bool = True  # Redis keeps a copy of each unacknowledged message
    confirm_publish: bool | None = None
    heartbeat: Number | None = None  # `broker_heartbeat`; None: off
    reconnects: bool = True  # `broker_connection_retry`
    max_reconnections: Number | None = None  # None: no limit
    remote_control: bool = True
    prefetch_disabled: bool = False
    cancels_on_disconnection: bool = False  # `worker_cancel_long_running_tasks_on_connection_loss`
    has_prefetch_option: bool = False  # `--prefetch-multiplier` overrides the setting
    deduplicates: bool = False  # `worker_deduplicate_successful_tasks`
    has_shutdown_hook: bool | None = None  # whether the application receives `worker_shutting_down`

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
    def _unacked_store(self) -> tuple[object, ...]:
        """Where Redis keeps its unacknowledged messages, except for the server, which has many names."""
        database = self.broker_url.partition("://")[2].partition(";")[0].partition("/")[2].strip("/") or "0"
        keys = (self.broker_options.get(name) for name in ("global_keyprefix", "unacked_index_key"))
        return self.transport, database if database.isdecimal() else "", *keys

    @property
    def restores_messages(self) -> bool:
        """Whether it returns overdue messages to their Redis queue while it runs. kombu does that in its event loop."""
        return self.pool not in ("gevent", "eventlet") if self.has_event_loop is None else self.has_event_loop

    @property
    def was_killed(self) -> bool:
        """Whether it is known to have ended without shutting down."""
        return self.is_alive is False and self.stopped is None

    @property
    def own_tasks(self) -> dict[str, TaskSettings]:
        """The application's tasks, without Celery's built-in ones."""
        return {name: settings for name, settings in self.tasks.items() if not name.startswith("celery.")}

    @property
    def names(self) -> Mapping[str, str]:
        """The application's spelling of each setting; empty if it was not recorded."""
        return self.configuration.names if self.configuration else {}

    def can_restore_for(self, holder: Worker) -> bool:
        """Return whether it sees another worker's unacknowledged messages, and returns the overdue ones."""
        return self.ack_emulation and self._unacked_store == holder._unacked_store

    def get_version(self, package: str) -> tuple[int, ...]:
        """Return the major and minor version of `celery`, `kombu` or `python`; empty if it is unknown."""
        return tuple(int(part) for part in self.versions.get(package, "").split(".")[:2] if part.isdecimal())

    def get_enforced_limit(self, name: str) -> float | None:
        """Return the time limit that ends a task's run in this pool. Only prefork has both, and gevent the hard one."""
        task = self.task(name)
        if self.pool in ("solo", "thread", "eventlet"):
            return None
        if self.pool == "gevent":
            return task.time_limit
        return max(
            filter(None, (task.time_limit, task.soft_time_limit)), default=None
        )  # the soft timer starts the other

    def task(self, name: str) -> TaskSettings:
        """Return the settings of a task, or the application's defaults if this worker does not have it."""
        return self.tasks.get(name, self.defaults)


@dataclass(frozen=True, slots=True)
class Beat:
    """One life of a beat process."""

    host: Text
    process: Text
    sent: Mapping[Text, tuple[Number, Number, Number]]  # task name → its first, previous and last publication
    is_alive: bool | None = None

    @property
    def label(self) -> str:
        return f"{self.host} (PID {self.process.partition('.')[0]})"


@dataclass(frozen=True, slots=True)
class Publisher:
    """One Celery application in one life of a process that publishes tasks and is no worker."""

    host: Text
    process: Text
    program: Text = ""  # its script or module, such as `gunicorn`, or `celery beat`
    main: Text = ""  # the application's name
    started: Number = 0.0  # its first publication
    seen: Number = 0.0  # its last one, to within `publisher_record.REFRESH`
    stopped: Number | None = None  # None: it is still running, or it ended without running its exit handlers
    transport: Text = ""
    broker_url: Text = ""  # masked like a worker's
    broker_options: Mapping[Text, Any] = field(default_factory=dict)
    visibility_timeout: Number | None = None
    persistent_messages: bool = True
    confirm_publish: bool | None = None
    serializers: Mapping[Text, Text] = field(default_factory=dict)  # of each task that it has published
    configuration: Configuration | None = None
    is_alive: bool | None = None  # when the record was read; None: on another host or in another container

    @property
    def key(self) -> str:
        return f"{self.host}/{self.process}/{self.main}/{self.broker_url}"

    @property
    def role(self) -> tuple[str, str]:
        """The identity that a restart keeps, also in a container with a new host name."""
        return self.program, self.main


@dataclass(frozen=True, slots=True)
class Publication:
    """One publication by a process that records its effects."""

    host: str
    process: str
    time: float
    task: str  # the name of the published task
    where: str  # the application's `file:line`
    parent: str = ""  # the id of the task that published it
    uncommitted: Effect | None = None  # the first write of a transaction that was still open


def find_double_schedules(beats: Iterable[Beat]) -> dict[str, tuple[Beat, Beat]]:
    """Return the tasks that two beat processes published in turns. A restart or a standby's takeover is no overlap."""
    return {
        task: (first, second)
        for first, second in combinations(beats, 2)
        for task in sorted(first.sent.keys() & second.sent.keys())
        if first.sent[task][0] < second.sent[task][-1] and second.sent[task][0] < first.sent[task][-1]
    }


def select_current_workers(workers: Iterable[Worker]) -> list[Worker]:
    """Return the workers that may be running, or if there are none, the latest life of each role."""
    ordered = sorted(workers, key=lambda worker: worker.started)
    running = [worker for worker in ordered if worker.is_alive is not False]
    return running or list({worker.role: worker for worker in ordered}.values())


def collect_names(workers: Iterable[Worker]) -> dict[str, str]:
    """Return the settings that the application spells otherwise than Celery's documentation, with that spelling."""
    return {setting: name for worker in workers for setting, name in worker.names.items() if name != setting}


def collect_versions(workers: Iterable[Worker]) -> dict[str, str]:
    """Return the versions of Celery, kombu and Python. Those that differ between workers are joined with slashes."""
    numbers: dict[str, set[str]] = {}
    for worker in workers:
        for name, number in worker.versions.items():
            numbers.setdefault(name, set()).add(number)
    return {name: " / ".join(sorted(values)) for name, values in numbers.items()}


@dataclass(frozen=True, slots=True)
class Launch:
    """How a process that uses `setproctitle` was started. A word or a value that may be a secret is `***`."""

    host: str
    process: str
    command: tuple[str, ...]
    variables: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class AgentRecord:
    """What the record of a worker, a publisher or beat says about its `celery_accounting`."""

    host: Text
    process: Text
    started: Number = 0.0
    agent_version: Text = ""  # empty up to 1.9.5
    is_outdated: bool = False  # it has no version, and lacks something that 1.9.5 records
