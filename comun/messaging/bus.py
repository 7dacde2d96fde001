"""Register Celery tasks and send each batch of checks to the next one."""

import os
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Never

from celery import current_task, signals
from celery.worker import state as worker_state

from comun import role_start
from comun.checks import Check, decode, encode, stamp
from comun.clock import Clock
from comun.config.settings import Settings
from comun.errors import NothingSent, WrongResult, WrongRoute
from comun.i18n.language import N_, _, use_session_language
from comun.messages import MAX_BATCH, QUEUES, Hop, Role, Route, Status
from comun.messaging.celery_app import SUITE_TASKS, SuiteCelery
from comun.messaging.code_watch import CodeWatch, locate_caller, locate_function
from comun.messaging.delayed_hops import DelayedHops
from comun.messaging.envelope import build_task_headers, wrap
from comun.messaging.interface import Put
from comun.store import heartbeat
from comun.store.outbox import Outbox
from comun.store.retry import Loop, retries, retry_with_backoff
from comun.store.role_errors import ErrorKind

Work = Callable[[list[Check]], object]
SMALL_BATCH = 16  # checks; a batch up to this size reports every hop to the log manager
DEFERRED_HOPS = (Hop.REQUESTED, Hop.ANSWERED, Hop.RETURNED)  # larger batches report these with the next hop
MAX_DROPPED = 20  # checks; a relay that is made to lose some at random passes one on sooner
_PLATFORM_CANNOT_ANSWER = N_(
    "la plataforma no puede responder por el receptor: para no esperarlo, siga la receta «Cortacircuitos» de "
    "docs/es/tactics.md"
)
_RETRY_IN_RECEPTOR = N_("para preguntar de nuevo al receptor, siga la receta «Reintento» de docs/es/tactics.md")
_RETRY_IN_TASK = N_(
    "el reintento de Celery no sirve para las consultas, porque repite lotes enteros y sus sorteos: reintente dentro "
    "de la tarea, como en la receta «Reintento» de docs/es/tactics.md"
)


@dataclass(slots=True)
class _TaskRun:
    """One call of a role's task."""

    route: Route
    hop: Hop
    work: Work
    received: int  # checks
    stamp_last: bool
    has_sent: bool = False


_current_run: ContextVar[_TaskRun] = ContextVar("task_run")


class Bus:
    """A role's Celery application, store client and clock."""

    def __init__(self, settings: Settings, role: Role, *, clock: Clock | None = None) -> None:
        """Create the role's Celery application and make it the default."""
        role_start.flush_printed_lines()
        role_start.share_launcher()
        role_start.explain_direct_run(role, settings.monitor_port)
        self.celery = SuiteCelery(settings, role.id)
        self.celery.set_default()  # for `shared_task` and signatures, in every thread
        self.store = self.celery.store
        self.queues = self.celery.queues
        self.clock = clock or Clock()
        self.code_watch = CodeWatch(self.store, role)
        self.takes_time: Callable[[], bool] = lambda: False  # whether the role's tasks wait for slow answers
        self.beat_fields: dict[str, object] = {}  # what the role adds to each heartbeat
        self.around_task: Callable[[list[Check]], AbstractContextManager[object]] = nullcontext  # entered by each task
        self._role = role
        self._delayed_hops = DelayedHops(self.send, Outbox(self.store).in_flight)
        self._progress = 0
        self._registered: set[Route] = set()
        self._sent_hops: set[Hop] = set()
        self._dropped: Counter[Route] = Counter()
        self._heartbeat: Loop | None = None  # set when the worker starts consuming
        self._rate_limits: dict[str, Any] = {}  # task → token bucket or None; set when the worker starts consuming
        self._when_ready: list[Callable[[], object]] = [self.code_watch.start, self._start_heartbeat]
        signals.worker_ready.connect(self._on_ready, weak=False)

    def task(
        self,
        route: Route,
        *,
        stamp_last: bool = False,
        **celery_options: Never,
    ) -> Callable[[Work], Work]:
        """Return a decorator that registers a function as the Celery task of `route`.

        The task decodes its batch, appends a timestamp to each check's trail, and calls the function with the checks.
        With `stamp_last`, the timestamp is taken when they are sent on. While the system clock is out of range, it
        waits, because the next hop would reject the timestamp.

        A malformed batch becomes a dead letter. So does one for which the function raises or does not call
        `send_task`, and `status` then names the function's line. Raises TypeError for any option of `celery.task`.
        """
        if celery_options:
            raise TypeError(_explain_refused_options(list(celery_options)))
        hop = route.hop
        if hop is None:
            raise ValueError(f"no check arrives by {route}")
        if route in self._registered:
            self.code_watch.report_at(ErrorKind.REGISTERED_TWICE, locate_caller())
        self._registered.add(route)

        def register(work: Work) -> Work:
            @self.celery.task(name=route.task, ignore_result=True)  # type: ignore[untyped-decorator]
            @self.code_watch.watch_task
            def arrive(batch: object) -> None:
                checks = decode(batch, hop - 1)
                if self._heartbeat and self.takes_time():
                    self._heartbeat.wake()  # report these checks now, or they look lost when later ones overtake them
                if not stamp_last:
                    checks = self._add_timestamps(checks)
                run = _TaskRun(route, hop, work, len(checks), stamp_last)
                token = _current_run.set(run)
                try:
                    with self.around_task(checks):
                        work(checks)
                finally:
                    _current_run.reset(token)
                if not run.has_sent:
                    raise NothingSent(_explain_nothing_sent(), work)

            return work

        return register

    def send_task(self, route: Route, checks: Iterable[Check], *, portion: int | None = None) -> None:
        """Send checks from the running task to the next, on its queue, and have the log manager record the hop.

        Blocks while the broker is down. No message is sent for an empty list. `portion` is the maximum number of
        checks per message. Raises WrongRoute if the checks would skip or repeat a hop, and WrongResult if the next
        task would refuse them.
        """
        run = _current_run.get(None)
        if run is None:
            raise WrongRoute(_explain_send_outside_task())
        expected = run.route.then or Route.WRITE_LOG
        if route is not expected:
            raise WrongRoute(_explain_wrong_route(run.route, route, expected))
        outgoing = _validate_checks(run.work, checks, run.route)
        if run.stamp_last:
            outgoing = self._add_timestamps(outgoing)
        self.send(outgoing, run.hop, run.route.then, portion)
        run.has_sent = True
        if not outgoing:
            self._count_dropped(run.route, run.work, run.received)

    def _count_dropped(self, route: Route, work: Work, checks: int) -> None:
        """Report a relay that has never passed a check on. The other roles may rightly return none."""
        self._dropped[route] += checks
        if route.role is Role.PLATFORM and route.hop not in self._sent_hops and self._dropped[route] >= MAX_DROPPED:
            self.code_watch.report_at(ErrorKind.DROPPED, locate_function(work))

    def forward(self, checks: Sequence[Check], route: Route) -> None:
        """Timestamp and send on checks that the task of `route` held back. Blocks while the broker is down."""
        if route.hop is None:
            raise ValueError(f"no check arrives by {route}")
        self.send(self._add_timestamps(checks), route.hop, route.then)

    def _add_timestamps(self, checks: Sequence[Check]) -> list[Check]:
        return retry_with_backoff(lambda: stamp(checks, self.clock.take))

    def send(self, checks: Sequence[Check], hop: Hop, to: Route | None = None, portion: int | None = None) -> None:
        """Send checks that completed `hop` to the task `to`, or to the log manager. Blocks while the broker is down.

        `portion` is the maximum number of checks per message. An intermediate hop is reported to the log manager only
        if the check does not end soon after, and a large batch reports only one such hop. The trail carries the others
        (decisions 0007 and 0033).
        """
        if not checks:
            return
        self._sent_hops.add(hop)
        wire = encode(checks)
        size = min(portion or MAX_BATCH, MAX_BATCH)
        batches = [wire[start : start + size] for start in range(0, len(wire), size)]
        if to is None:
            self._publish(Route.WRITE_LOG, [(int(hop), batch) for batch in batches])
            return
        self._publish(to, [(batch,) for batch in batches])
        if len(checks) <= SMALL_BATCH or hop not in DEFERRED_HOPS:
            self._delayed_hops.made(checks, hop)

    def _publish(self, route: Route, calls: Sequence[tuple[object, ...]]) -> None:
        """Publish one message per argument tuple in one round trip, and send Celery's publish signals."""
        messages: list[Put] = []
        signal_arguments = []
        address = {"exchange": "", "routing_key": route.queue}
        for args in calls:
            headers = build_task_headers(route, os.urandom(16).hex())
            call: dict[str, Any] = {"body": (args, {}, {}), "headers": headers, **address}
            signals.before_task_publish.send(route.task, **call, properties={}, declare=[], retry_policy={})
            messages.append((route.queue, wrap(route, headers["id"], *args, headers=headers)))
            signal_arguments.append(call)
        retry_with_backoff(lambda: self.queues.put(messages))
        for call in reversed(signal_arguments):  # handlers may nest: OpenTelemetry's open and close a span
            signals.after_task_publish.send(route.task, **call)

    def when_ready(self, action: Callable[[], object]) -> None:
        """Call `action` once in the worker's main process when it starts consuming."""
        self._when_ready.append(action)

    def _on_ready(self, sender: Any = None, **_named: Any) -> None:
        if sender is not None and sender.app is self.celery:
            self._rate_limits = sender.task_buckets
            if self._list_queues().get(self._role.id) is False:
                self.code_watch.report_at(ErrorKind.NOT_REGISTERED, [self._role.module.replace(".", "/") + ".py"])
            for action in self._when_ready:
                action()

    def answered(self) -> None:
        """Count one answered check of a slow batch as progress in the heartbeat."""
        self._progress += 1

    def _start_heartbeat(self) -> None:
        self.beat_fields["user_queues"] = sorted(self.celery.amqp.queues.consume_from.keys() - set(QUEUES))
        self.beat_fields["has_periodic_tasks"] = bool(self.celery.conf.beat_schedule)
        self._heartbeat = heartbeat.make_loop(
            self.store,
            self._role.id,
            self._count_progress,
            in_hand=self._list_unacknowledged_checks,
            queues=self._list_queues,
            fields=self.beat_fields,
        ).start()

    def _list_queues(self) -> dict[str, bool]:
        """Return the suite's queues that this worker consumes, and whether it has the tasks of each."""
        consumed = self.celery.amqp.queues.consume_from
        return {route.queue: route.task in self.celery.tasks for route in Route if route.queue in consumed}

    def _count_progress(self) -> int:
        """Return the progress counter. The supervisor restarts a worker whose counter stalls while messages wait.

        A running or rate-limited user task counts as progress, because it may take any time. So does a task in a pool
        child, which cannot report its own.
        """
        active = tuple(worker_state.active_requests)
        runs_user_task = any(request.type not in SUITE_TASKS for request in active)
        runs_in_child = any(request.worker_pid != os.getpid() for request in active)
        token_buckets = tuple(self._rate_limits.values())
        is_rate_limited = any(bucket and bucket.contents for bucket in token_buckets)
        if runs_user_task or runs_in_child or is_rate_limited:
            self._progress += 1
        accepted_tasks: int = sum(worker_state.total_count.values())
        return accepted_tasks + retries.total() + self._progress

    def _list_unacknowledged_checks(self) -> list[str]:
        """Return the ids of the checks in this worker's unacknowledged batches, if its tasks are slow."""
        if not self.takes_time():
            return []
        for _turn in range(3):
            # The worker's thread may change the set during iteration, and a batch may be malformed.
            with suppress(RuntimeError, LookupError, TypeError, ValueError):
                batches = [request.args[0] for request in worker_state.reserved_requests if request.type in SUITE_TASKS]
                return [check_id for batch in batches for check_id, *_rest in batch]
        return []


def _explain_refused_options(options: Sequence[str]) -> str:
    """Name an option that `Bus.task` does not take. If one asks for Celery's retry, also name the recipe."""
    # Such as `autoretry_for`, `max_retries` and `retry_backoff`. `bind` is there for `self.retry`.
    retry_options = [option for option in options if "retry" in option or option in ("max_retries", "bind")]
    with use_session_language():
        refusal = _("bus.task no admite la opción {option}", option=(retry_options or options)[0])
        return f"{refusal}; {_(_RETRY_IN_TASK)}" if retry_options else refusal


def _explain_send_outside_task() -> str:
    """Say where `Bus.send_task` works. Checks are moved to an ordinary Celery task mostly to get its retry."""
    with use_session_language():
        rule = _("bus.send_task solo funciona dentro de una tarea de bus.task, y en su mismo hilo")
        return f"{rule}; {_(_RETRY_IN_TASK)}" if current_task else rule


def _explain_wrong_route(sender: Route, chosen: Route, expected: Route) -> str:
    """Say where a task must send its checks. If it seems to attempt a tactic, name the recipe."""
    with use_session_language():
        rule = _("los cinco saltos son fijos, y {task} envía a {route}", task=sender.task, route=expected)
        if sender is Route.PLATFORM_REQUEST and chosen in (Route.PLATFORM_CALLBACK, Route.MONITOR_CALLBACK):
            return f"{rule}; {_(_PLATFORM_CANNOT_ANSWER)}"
        if chosen in (Route.PLATFORM_REQUEST, Route.CALLCENTER_REQUEST):
            return f"{rule}; {_(_RETRY_IN_RECEPTOR)}"
        return rule


def _explain_nothing_sent() -> str:
    with use_session_language():
        return _("la tarea termina sin llamar a bus.send_task; para descartar las consultas, envíe []")


def _validate_checks(work: Work, checks: Any, route: Route) -> list[Check]:
    """Return what a task sends on, as a list. Raises if the next role would refuse it and blame only the message."""
    checks = checks or []
    if isinstance(checks, str | Check) or not isinstance(checks, Iterable):
        raise WrongResult(work, checks, "list[Check]")
    outgoing: list[Check] = list(checks)
    # A batch has few types and statuses, so one example of each is enough.
    for check in dict(zip(map(type, outgoing), outgoing, strict=True)).values():
        if not isinstance(check, Check):
            raise WrongResult(work, check, "Check", "[{}]")
    statuses = list(map(attrgetter("status"), outgoing))
    needs_answer = route is not Route.PLATFORM_REQUEST
    for status in dict(zip(map(type, statuses), statuses, strict=True)).values():
        if needs_answer and type(status) not in (Status, int):
            raise WrongResult(work, status, "Status", "Check(status={})")
        if not needs_answer and status is not None:
            with use_session_language():
                raise WrongRoute(_(_PLATFORM_CANNOT_ANSWER), work)
    return outgoing
