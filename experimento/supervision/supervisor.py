"""The supervisor: start the processes, restart them when they exit or hang, and shut them down gracefully."""

import asyncio
import os
import signal
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from comun.config.settings import Settings
from comun.i18n.figures import decimal
from comun.i18n.language import _, ngettext
from comun.messages import Role
from comun.reasons import reason
from comun.store.service_states import ServiceReport, ServiceState
from experimento.exits import Exit
from experimento.runs.events import EventKind, describe_exit_code
from experimento.supervision import policy, rollback, windows
from experimento.supervision.child import Child
from experimento.supervision.console.console import KEPT_LINES, Console
from experimento.supervision.console.problem_notices import ProblemNotices
from experimento.supervision.console.table import mark_held
from experimento.supervision.dead_letter_notices import Notices
from experimento.supervision.event_log import EventLog
from experimento.supervision.exit_events import ExitReporter
from experimento.supervision.forkserver import ForkServer
from experimento.supervision.loaded_code import CodeRecorder
from experimento.supervision.outage_tracker import OutageTracker
from experimento.supervision.plan import API, BEAT, BROKER, LOGS, WORKERS, BeatPlan, ChildSpec
from experimento.supervision.probes import ProcessExit, WorkSnapshot
from experimento.supervision.running import (
    LOCK,
    Process,
    Running,
    describe_deleted_files,
    publish,
    take_supervisor_lock,
    withdraw,
)
from experimento.supervision.service_watch import ServiceWatch
from observatorio.panel.run_process import RunProcess
from observatorio.watch import outages
from observatorio.watch.outages import OutageKind, ProcessOutage

READY_POLL = 0.05  # seconds between readiness probes
HOLD_POLL = 0.05  # seconds between two checks that a fault still holds a process
PROGRESS_POLL = 1.0  # seconds between progress polls
READY_WARNING = 5.0  # seconds before reporting the processes that are not ready yet
DRAIN_SILENCE = 5.0  # seconds of broker silence that end the drain; a restart would have finished by then
DRAIN_TIMEOUT = 15.0  # seconds for in-flight checks to finish before the workers are stopped
CANNOT_START = 127  # the shell's exit code for a command that is not found
GRACE = 12.0  # seconds between SIGTERM and SIGKILL; granian gives its workers 10

# Runs until cancelled; it is given a function that restarts the processes, and one that prints a message.
Watcher = Callable[[Callable[[], None], Callable[[str], None]], Coroutine[Any, Any, None]]


class Observer(Protocol):
    """The supervisor's interface to the running suite. A query returns None if the broker is unreachable."""

    def in_flight(self) -> int | None: ...
    def work(self) -> WorkSnapshot | None: ...
    def tell_missing(self, names: Sequence[str]) -> None: ...
    def report_services(self, services: Sequence[ServiceReport]) -> None: ...
    def report_outages(self, outages: Sequence[ProcessOutage]) -> bool: ...
    def tell_end(self, end: ProcessExit) -> bool: ...
    def tell_broker_stops(self) -> None: ...
    def trouble(self) -> str: ...


class Companion(Protocol):
    """Background work that starts before the processes, and stops when a graceful shutdown begins."""

    def start(self, say: Callable[[str], object]) -> None: ...
    def stop(self) -> None: ...


class Supervisor:
    """Keep processes running until Ctrl-C, or until a whole start group crash-loops without ever becoming ready."""

    def __init__(
        self,
        specs: Sequence[ChildSpec],
        *,
        console: Console,
        observer: Observer,
        board: Running,
        var_dir: Path,
        environment: Mapping[str, str],
        lock: int,
        welcome: Callable[[float], str],
        watcher: Watcher | None = None,
        draining: Callable[[], object] | None = None,
        companions: Sequence[Companion] = (),
    ) -> None:
        """`welcome` builds the ready message from the start-up seconds. Children inherit the `lock` descriptor.

        `draining` is called repeatedly during shutdown, to keep the suite from scheduling new checks.
        """
        self._draining = draining
        self._companions = companions
        self._nursery = windows.JobLauncher(environment) if windows.IS_WINDOWS else ForkServer(environment)
        self._make_child = partial(Child, console=console, nursery=self._nursery, lock=lock)
        self._children = [self._make_child(spec) for spec in specs]
        self._services = ServiceWatch(self._children)
        self._panel_run = RunProcess(Settings(var_dir=var_dir))
        self._console = console
        self._observer = observer
        self._state = replace(board, pid=os.getpid(), started=time.time())
        self._var_dir = var_dir
        self._welcome = welcome
        self._watcher = watcher
        self._keepers: dict[str, asyncio.Task[None]] = {}
        self._stop = asyncio.Event()
        self._kill = asyncio.Event()
        self._defect: BaseException | None = None
        self._hopeless = False
        self._troubles: set[str] = set()
        self._events = EventLog(var_dir, console.say)
        self._code = CodeRecorder(var_dir, [environment, *(spec.environment or {} for spec in specs)])
        self._outages = OutageTracker(lambda batch: self._probe(partial(observer.report_outages, batch), True))
        self._ends = ExitReporter(
            self._events, self._outages, lambda end: self._probe(partial(observer.tell_end, end), True)
        )

    @property
    def has_given_up(self) -> bool:
        """Whether it ended by itself, because nothing useful could go on."""
        return bool(self._hopeless)

    async def run(self) -> Exit:
        """Supervise until shutdown and return the exit code. No child process is left running."""
        self._listen_to_signals()
        withdraw(self._var_dir)  # a killed supervisor's file must not pass for ours if the disk is full
        self._code.withdraw()
        self._publish()
        own_lock = take_supervisor_lock(self._var_dir)
        for companion in self._companions:
            companion.start(self._console.say)
        tasks = [self._spawn(self._bring_up())]
        if self._watcher:
            tasks.append(self._spawn(self._watcher(self._reload, self._console.say)))
        try:
            await self._stop.wait()
            missing = self._list_missing()  # read before shutdown changes their state
            for task in tasks:
                task.cancel()
            for companion in () if self._defect else self._companions:
                companion.stop()
            shutdown_task = self._spawn(self._shut_down())
            kill_task = self._spawn(self._kill.wait())
            await asyncio.wait({shutdown_task, kill_task}, return_when=asyncio.FIRST_COMPLETED)
            shutdown_task.cancel()
            kill_task.cancel()
        finally:
            for child in self._children:
                child.stop()
                child.kill()
            self._panel_run.kill()
            await self._nursery.close()
            await asyncio.gather(*self._keepers.values(), return_exceptions=True)
            withdraw(self._var_dir)
            self._code.withdraw()
            if own_lock is not None:
                os.close(own_lock)
        if self._defect:
            raise self._defect
        if self._hopeless:
            return Exit.UNAVAILABLE
        self._console.say(_("La suite se ha detenido."))
        if missing:
            self._console.say(_("Estaba sin {missing}, abandonado hasta el final.", missing=", ".join(missing)))
            return Exit.UNAVAILABLE
        return Exit.INTERRUPTED if self._kill.is_set() else Exit.MET

    async def _bring_up(self) -> None:
        start = time.monotonic()
        first = [child for child in self._children if child.spec.stage == BROKER]
        rest = [child for child in self._children if child.spec.stage != BROKER]
        self._spawn(self._watch())
        if loads := dict.fromkeys(module for child in rest for module in child.spec.loads):
            await self._nursery.load(loads)
        for group in (first, rest):
            for child in group:
                self._keepers[child.spec.name] = self._spawn(self._keep_running(child, group))
            await self._wait_until_ready(group)
        await self._wait_until_ready([child for child in self._children if child.spec.stage == BEAT])
        self._console.say(self._welcome(time.monotonic() - start))

    async def _watch(self) -> None:
        reported_missing: list[str] = []
        had_lock_file = (self._var_dir / LOCK).exists()
        dead_letters = Notices(self._state.started)
        problems = ProblemNotices(self._state.started, [child.spec.name for child in self._children])
        while not self._stop.is_set():
            await _wait(self._stop, PROGRESS_POLL)
            polled_at = time.time()
            work = await self._probe(self._observer.work, None)
            if self._events.note_broker(answers=work is not None, asked=polled_at):
                self._outages.begin(outages.BROKER, OutageKind.SILENCE, polled_at)
            else:
                self._outages.end(outages.BROKER, OutageKind.SILENCE, time.time())
            self._console.count(work)
            if work and (notice := dead_letters.poll(work.dead_letter, time.monotonic())):
                self._console.say(notice)
            if services := self._services.poll(time.time()):
                await self._probe(partial(self._observer.report_services, services), None)
                self._show(self._services.mark_paused(self._list_processes()))
            self._note_pauses(services)
            for notice in problems.poll(work, services) if work else ():
                self._console.say(notice)
            self._kill_hung_workers(work)
            if had_lock_file and not (self._var_dir / LOCK).exists():
                had_lock_file = False
                self._console.say(describe_deleted_files(self._var_dir, os.getpid()))
            serving = (child for child in self._children if child.spec.stage == API and not child.is_ending)
            # a stopped granian's workers are expected to exit
            main = next((child.pid for child in serving), None)
            self._ends.note_servers(main, work.servers if work else None)
            await self._ends.tell()
            if work and not work.servers:
                await self._wake_api()
            if (missing := self._list_missing()) or reported_missing:
                reported_missing = missing
                await self._probe(partial(self._observer.tell_missing, missing), None)

    def _note_pauses(self, services: Sequence[ServiceReport]) -> None:
        for service in services:
            if service.state is ServiceState.PAUSED:
                self._outages.begin(service.name, OutageKind.SILENCE, service.at)
            else:
                self._outages.end(service.name, OutageKind.SILENCE, service.at)

    async def _wake_api(self) -> None:
        """Send a request to the API: a respawned process of its server has no heartbeat until it gets one."""
        for child in tuple(self._children):  # a beat may join or leave meanwhile
            if child.spec.stage == API and not child.spec.is_service and child.ready.is_set() and child.pid:
                await self._probe(partial(child.spec.ready, child.pid), False)

    async def _wait_until_ready(self, group: Sequence[Child]) -> None:
        reported_at = time.monotonic()
        last_message = ""
        while not all(child.ready.is_set() or child.stopping.is_set() for child in group):
            missing = [child.spec.name for child in group if not child.ready.is_set() and not child.given_up]
            if missing and time.monotonic() - reported_at > READY_WARNING:
                error = await self._probe(self._observer.trouble, "")
                reported_at = time.monotonic()
                last_message = self._report_not_ready(missing, error, last_message)
            await asyncio.sleep(READY_POLL)

    def _report_not_ready(self, missing: Sequence[str], error: str, last_message: str) -> str:
        """Report the unready processes and any broker error, unless that repeats `last_message`. Return the text."""
        names = ", ".join(missing)
        text = (
            _("Aún no están listos: {names}. Se sigue esperando: {why}.", names=names, why=error)
            if error
            else _("Aún no están listos: {names}. Se sigue esperando.", names=names)
        )
        if text != last_message:
            self._console.say(text)
        return text

    async def _keep_running(self, child: Child, group: Sequence[Child]) -> None:
        """Run one process, and restart it with backoff until it is stopped."""
        history = policy.Restarts()
        while not child.stopping.is_set():
            if child.reloading:  # new code: earlier failures no longer count
                history = policy.Restarts()
                child.given_up = False
            code = await self._run_once(child)
            is_held = self._is_held(child)  # before publishing the exit, after which the experiment may release it
            self._publish()
            report_task = self._spawn(self._ends.tell())
            if child.stopping.is_set():
                await report_task
                return
            if is_held:  # an experiment ended it, so this is no crash
                history = policy.Restarts()
                await self._wait_for_release(child, code)
                continue
            if child.reloading:
                continue
            self._services.note_exit(child.spec.name, time.time())
            history = history.after(
                ready=None if child.ready_at is None else time.monotonic() - child.ready_at, code=code
            )
            if history.given_up and not child.given_up:
                self._console.say(
                    _describe_given_up(child.spec.name, history, code, self._console.cause(child.spec.name))
                )
                self._events.note(EventKind.GIVEN_UP, child.spec.name, code=code)
            child.given_up = history.given_up
            self._publish()
            can_be_edited = self._watcher is not None and child.spec.reloads
            if not can_be_edited and policy.is_hopeless(
                policy.StartState(member.given_up, member.ever_ready) for member in group
            ):
                self._console.say(_("¡SE DETIENE TODO! Nada de lo que debía arrancar ha llegado nunca a estar listo."))
                self._hopeless = True
                self._stop.set()
                return
            name = child.spec.name
            reason = describe_exit_code(code)
            pause = decimal(history.pause, 1)
            self._console.say(
                _("«{name}» ha terminado ({how}). Se reinicia en {pause} s.", name=name, how=reason, pause=pause)
                if history.pause
                else _("«{name}» ha terminado ({how}). Se reinicia.", name=name, how=reason)
            )
            await _wait(child.retry, history.pause)

    def _is_held(self, child: Child) -> bool:
        return child.spec.name in rollback.list_held(self._var_dir)

    async def _wait_for_release(self, child: Child, code: int) -> None:
        """Leave a process down until its fault is undone, its experiment dies or the suite stops."""
        name = child.spec.name
        self._services.note_exit(name, time.time())
        child.given_up = False
        self._publish()
        self._console.say(
            _(
                "«{name}» ha terminado ({how}). Un fallo inyectado lo retiene: se reinicia cuando acabe.",
                name=name,
                how=describe_exit_code(code),
            )
        )
        while self._is_held(child) and not child.stopping.is_set():
            await _wait(child.stopping, HOLD_POLL)

    async def _run_once(self, child: Child) -> int:
        previous_notice = child.spec.notice if child.restarts >= 0 else ""
        if child.spec.replan:
            child.spec = child.spec.replan()
        if child.spec.notice and child.spec.notice != previous_notice:
            self._console.say(child.spec.notice)
        try:
            await child.start()
        except OSError as exc:  # too many processes, no memory, no such program
            child.failure = _("«{name}» no se puede arrancar: {reason}.", name=child.spec.name, reason=reason(exc))
            self._console.say(child.failure)
            return CANNOT_START
        self._publish()
        self._events.note(EventKind.STARTED, child.spec.name)
        if child.stopping.is_set():
            child.terminate()
        elif child.reloading:  # the code changed while it was being started
            child.reload(GRACE)
        probe_task = self._spawn(self._probe_until_ready(child))
        pid = child.pid or 0
        code = await child.ended()
        probe_task.cancel()
        if child.spec.name == Role.API.id:
            self._panel_run.interrupt()
        has_failed = child.ready_at is None and not child.reloading
        child.failure = self._console.cause(child.spec.name, KEPT_LINES) if has_failed else ""
        self._ends.note(child.spec, pid, since=child.since, code=code, asked=child.is_ending)
        return code

    async def _probe_until_ready(self, child: Child) -> None:
        code = await self._probe(partial(self._code.scan, child.spec, child.since), None)
        while (pid := child.pid) and not (
            await self._probe(partial(child.spec.ready, pid), False) and child.said_ready
        ):
            await asyncio.sleep(READY_POLL)
        if code and child.spec.stage != BEAT:  # it has its worker's code, and may leave the suite
            self._code.record(child.spec.name, code)
        if child.spec.beat and pid and not self._stop.is_set():
            self._follow_with_beat(child, child.spec.beat, is_needed=child.spec.beat.is_needed(pid))
        child.ready_at = time.monotonic()
        child.failure = ""
        child.enter("ready")
        child.ready.set()
        child.ever_ready = True
        self._publish()
        self._events.note(EventKind.READY, child.spec.name)
        self._outages.end(child.spec.name, OutageKind.EXIT, time.time())
        self._spawn(self._outages.report())
        if child.restarts:
            self._console.say(_("«{name}» vuelve a estar listo.", name=child.spec.name))

    def _follow_with_beat(self, worker: Child, plan: BeatPlan, *, is_needed: bool) -> None:
        """Start, restart or remove a role's beat. Its worker has just loaded the code, and so the schedule."""
        if plan.spec is None:
            if is_needed and not worker.ever_ready:
                self._console.say(plan.notice)
            return
        beat = next((child for child in self._children if child.spec is plan.spec), None)
        if beat and is_needed:
            beat.reload(GRACE)
        elif beat:
            beat.stop()
            beat.kill()
            self._children.remove(beat)
            self._outages.forget(beat.spec.name)
            self._console.say(_("«{name}» ya no tiene tareas periódicas.", name=worker.spec.name))
        elif is_needed:
            beat = self._make_child(plan.spec)
            self._children.append(beat)
            self._keepers[plan.spec.name] = self._spawn(self._keep_running(beat, [beat, worker]))
            text = _(
                "«{name}» tiene tareas periódicas, y las envía «{beat}».", name=worker.spec.name, beat=plan.spec.name
            )
            self._console.say(text)

    def _reload(self) -> None:
        for child in self._children:
            if child.spec.reloads:
                child.reload(GRACE)
        self._publish()

    def _kill_hung_workers(self, work: WorkSnapshot | None) -> None:
        held_names = rollback.list_held(self._var_dir)
        for child in self._children:
            queue = child.spec.queue
            pid = child.pid
            should_work = child.ready.is_set() and child.spec.name not in held_names
            if queue is None or pid is None or work is None or work.write_refusal or not should_work:
                child.progress = None
                continue
            waiting = work.waiting.get(queue, 0)
            child.progress = policy.observe(
                child.progress, pid=pid, done=work.done.get(pid), waiting=waiting, now=time.monotonic()
            )
            if child.progress.hangs():
                self._console.say(
                    ngettext(
                        "«{name}» no avanza desde hace {seconds:.0f} s y tiene {n} mensaje en su cola: "
                        "se mata para que empiece de nuevo.",
                        "«{name}» no avanza desde hace {seconds:.0f} s y tiene {n} mensajes en su cola: "
                        "se mata para que empiece de nuevo.",
                        waiting,
                        name=child.spec.name,
                        seconds=policy.HANG_TIMEOUT,
                        n=waiting,
                    )
                )
                self._events.note(EventKind.KILLED, child.spec.name)
                child.kill()
                since = time.time() - (time.monotonic() - child.progress.since)
                self._outages.add(ProcessOutage(OutageKind.SILENCE, child.spec.role, since, time.time()))

    def _list_missing(self) -> list[str]:
        return [child.spec.name for child in self._children if child.missing]

    async def _probe[T](self, question: Callable[[], T], otherwise: T) -> T:
        """Run a probe in a thread. If it raises, for example on malformed data, report that once and return
        `otherwise`.
        """
        try:
            return await asyncio.to_thread(question)
        except Exception as exc:  # noqa: BLE001 a failed probe must not stop the supervisor
            trouble = f"{type(exc).__name__}: {exc}"
            if trouble not in self._troubles and len(self._troubles) < 10:
                self._troubles.add(trouble)
                self._console.say(
                    _("No se entiende lo que hay en el broker, se sigue sin ello: {trouble!r}", trouble=trouble[:200])
                )
            return otherwise

    async def _shut_down(self) -> None:
        self._console.end_table()
        names = {API: "API", WORKERS: _("trabajadores"), LOGS: "log manager", BROKER: "broker"}
        stages = {child.spec.stage for child in self._children}
        parts = ", ".join(name for stage, name in names.items() if stage in stages)
        self._console.say(_("Deteniendo en orden: {parts} (un segundo Ctrl-C lo corta de inmediato).", parts=parts))
        by_name = {child.spec.name: child for child in self._children}
        pause_task = self._spawn(self._pause_schedule())
        await self._finish_panel_run()
        for group in policy.order_shutdown({name: child.spec.stage for name, child in by_name.items()}):
            await asyncio.gather(*(self._stop_children(by_name[name]) for name in group))
            if by_name[group[0]].spec.stage == API and not self._hopeless:
                await self._drain()
            if by_name[group[0]].spec.stage <= WORKERS:
                pause_task.cancel()

    async def _finish_panel_run(self) -> None:
        """Interrupt a run that the panel started, and let it write its report while the whole suite still answers."""
        if self._panel_run.interrupt():
            self._console.say(_("Se interrumpe la ejecución del panel, y se espera a su informe."))
        start = time.monotonic()
        while (waited := time.monotonic() - start) < 2 * GRACE:
            if not await asyncio.to_thread(self._panel_run.interrupt, stop_waiting=waited > GRACE):
                return
            await asyncio.sleep(READY_POLL)

    async def _pause_schedule(self) -> None:
        while self._draining:
            await self._probe(self._draining, None)
            await asyncio.sleep(PROGRESS_POLL / 4)

    async def _stop_children(self, child: Child) -> None:
        child.stop()
        if child.spec.stage == BROKER:
            await self._probe(self._observer.tell_broker_stops, None)
        child.terminate()
        keeper = self._keepers.get(child.spec.name)
        if keeper and not (await asyncio.wait({keeper}, timeout=GRACE))[0]:
            self._console.say(
                _("«{name}» no termina en {seconds:.0f} s: se mata.", name=child.spec.name, seconds=GRACE)
            )
            self._events.note(EventKind.KILLED, child.spec.name)
            child.kill()
            await asyncio.wait({keeper})

    async def _drain(self) -> None:
        """Wait a limited time for the accepted checks to finish. Unfinished checks stay in the broker."""
        start = reported_at = answered_at = time.monotonic()
        while (in_flight := await self._probe(self._observer.in_flight, None)) != 0:
            now = time.monotonic()
            answered_at = answered_at if in_flight is None else now
            count = _("no se sabe cuántas, el broker no responde") if in_flight is None else str(in_flight)
            if now - start > DRAIN_TIMEOUT or now - answered_at > DRAIN_SILENCE:
                self._console.say(
                    _("Consultas sin terminar: {count}. Quedan en el broker y se retoman al arrancar.", count=count)
                )
                return
            if now - reported_at > 2:
                reported_at = now
                self._console.say(_("Consultas en curso: {count}…", count=count))
            await asyncio.sleep(READY_POLL)

    def _list_processes(self) -> dict[str, Process]:
        return {
            child.spec.name: Process(
                child.pid,
                child.published_state,
                child.since,
                max(child.restarts, 0),
                child.created,
                child.failure,
                child.spec.server_processes,
            )
            for child in self._children
        }

    def _show(self, processes: Mapping[str, Process]) -> None:
        self._console.show(mark_held(processes, rollback.list_held(self._var_dir)))

    def _publish(self) -> None:
        processes = self._list_processes()
        self._show(processes)
        try:
            publish(self._var_dir, replace(self._state, processes=processes))
        except OSError as exc:  # a full disk is no reason to stop
            text = _("No se puede anotar el estado en {var_dir}: {reason}.", var_dir=self._var_dir, reason=reason(exc))
            if text not in self._troubles:
                self._troubles.add(text)
                self._console.say(text)

    def _listen_to_signals(self) -> None:
        if windows.IS_WINDOWS:
            windows.listen_for_interrupts(self._on_interrupt)
            return
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if number is not signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:  # nohup
                loop.add_signal_handler(number, self._on_interrupt)
        loop.add_signal_handler(signal.SIGCONT, self._console.resume)
        loop.add_signal_handler(signal.SIGUSR1, self._retry_now)

    def _retry_now(self) -> None:
        """Start the processes that are waiting out a backoff; `restart` asks for that."""
        for child in self._children:
            if child.pid is None:
                child.retry.set()

    def _on_interrupt(self) -> None:
        (self._kill if self._stop.is_set() else self._stop).set()

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a background task. If it raises, the supervisor shuts down and re-raises the exception."""
        task = asyncio.create_task(work)
        task.add_done_callback(self._check)
        return task

    def _check(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (exc := task.exception()):
            self._defect = self._defect or exc
            self._stop.set()


def _describe_given_up(name: str, past: policy.Restarts, code: int, cause: str) -> str:
    reason = _("sin llegar a estar listo") if past.reason is None else _("por la misma causa")
    return _(
        "¡SE ABANDONA «{name}»! Ha terminado {times} veces seguidas {how} ({ending}); lo demás "
        "sigue.\nSe seguirá intentando, como mucho cada {seconds:.0f} s. {cause}",
        name=name,
        times=policy.CRASH_LOOP,
        how=reason,
        ending=describe_exit_code(code),
        seconds=policy.LONGEST_REST,
        cause=cause,
    )


async def _wait(event: asyncio.Event, seconds: float) -> None:
    try:
        await asyncio.wait_for(event.wait(), seconds)
    except TimeoutError:
        return
