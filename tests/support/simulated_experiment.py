"""Run the real planner, procedure and judge of `faults run` against a drawn service, on simulated time.

Only the outside is replaced: clocks, threads, commands, processes, ports, the monitor's address and the load.
"""

import heapq
import random
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Self, TextIO

import psutil
import pytest

from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.http.client import Response
from experimento.cli.faults import run_command
from experimento.cli.options.fault_load import plan_load
from experimento.faults import runner
from experimento.faults.observers import CERTAIN, MonitorReport, ReportedState
from experimento.faults.plan import ExperimentPlan
from experimento.faults.procedure import run_experiment
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import measure_result
from experimento.faults.report.rerun import choose_deciding_options
from experimento.faults.report.verdict_text import build_next_step, list_checks
from experimento.faults.target import ApplicationTarget
from experimento.output.terminal import render, render_items
from experimento.runs import detection, events, records
from experimento.runs.records import NoValue, Record, RequestOutcome
from experimento.runs.run_folder import read_run
from experimento.supervision import event_log
from experimento.system.reading import System
from experimento.system.request.answers import Answer, read_answer
from experimento.system.request.counted_value import ValueReader
from experimento.system.request.error_marks import ErrorMarkReader, reads_error_marks
from experimento.workload.arrivals import Arrivals
from experimento.workload.load import OpenModel
from tests.support.drawn_failover import CLIENT_TIMEOUT, COMPONENT_PORT, FAULT, Experiment, Failure, Request, World
from tests.support.simulated_time import SimulatedEvent, SimulatedPool, SimulatedTime, wait_for_futures

# The modules whose view of the outside is replaced.
_MODULES = (
    "experimento.faults.",
    "experimento.processes.machine",
    "experimento.processes.waiting",
    "experimento.supervision.event_log",
    "experimento.workload.load",
    "comun.clock",
)
_GATEWAY_PID = 1
_GATEWAY_PORT = 5000
_FIRST_COMPONENT_PID = 2  # each restart adds one
_ANSWER_TIME = 0.004  # seconds


@dataclass(frozen=True)
class Trial:
    """An experiment that has been run: what really happened, and what its user reads."""

    experiment: Experiment
    world: World
    fault_run: FaultRun
    text: str
    options: dict[str, str | None]  # of the command that the report offers to run next


def run_trial(experiment: Experiment, folder: Path) -> Trial:
    """Do what `faults run` does, in one process. `folder` must not exist."""
    folder.mkdir()
    file = folder / "experiment.toml"
    file.write_text(experiment.write_toml(), encoding="utf-8")
    words = [FAULT, "--experiment", str(file), "--seed", str(experiment.seed)]
    words += [f"--require={text}" for text in experiment.list_requirements()]
    words += [f"{option}={value}" for option, value in experiment.options]
    with run_command.make_context("run", words) as ctx:
        system = ctx.params["described"]
        target = ApplicationTarget(replace(Settings.load(), var_dir=folder / "var"), file, system)
        (fault,), load = plan_load(ctx, [target.find_fault(FAULT)], system)
    target.prepare_history()

    world = World(experiment.service, SimulatedTime(), random.Random(experiment.seed))
    fault_run = _run_fault(target, ExperimentPlan(fault, load, folder), world)
    options = choose_deciding_options([fault_run], load)
    lines = [*render_items(list_checks(fault_run, explains_met=True)), render(build_next_step([fault_run], "", ""))]
    return Trial(experiment, world, fault_run, "\n".join(lines), options)


def _run_fault(target: ApplicationTarget, plan: ExperimentPlan, world: World) -> FaultRun:
    try:
        with _replace_outside(world, target):
            outcome = run_experiment(target, plan)
    except SuiteError as exc:
        return FaultRun(plan.fault, failed=(str(exc),))
    runner._record_fault(plan)
    run = read_run(Path(plan.pointer.read_text(encoding="utf-8")))
    injected, undone, back = outcome.period
    result = measure_result(plan.fault, run, injected, undone, unknown=None, steady=outcome.is_steady, back=back)
    return FaultRun(plan.fault, run, result)


@contextmanager
def _replace_outside(world: World, target: ApplicationTarget) -> Iterator[None]:
    clock = world.clock
    machine = _Machine(world)
    substitutes = {
        "time": clock.make_time_module(),
        "ThreadPoolExecutor": lambda _size: SimulatedPool(clock),
        "wait": wait_for_futures,
        "run_fault_command": lambda _command, _folder, key, **_options: getattr(world, key)(),
        "start_load": lambda words, _environment: _LoadProcess(words, world, target),
        "send_one_request": machine.send_one_request,
        "fetch": machine.ping_component,
        "list_listeners": machine.list_listeners,
        "find_main_pids": lambda table, *_places: machine.find_pids(table.name),
        "is_table_running": lambda _system, table: bool(machine.find_pids(table.name)),
        "StateUrl": lambda _table: _Monitor(world),
    }
    with pytest.MonkeyPatch.context() as patch:
        for module_name, module in list(sys.modules.items()):
            if module_name.startswith(_MODULES):
                for name in substitutes.keys() & vars(module).keys():
                    patch.setattr(module, name, substitutes[name])
        patch.setattr("experimento.faults.inject.early_end.threading", clock.make_threading_module())
        fake_psutil = SimpleNamespace(**{**vars(psutil), "Process": lambda pid: _Process(pid, machine)})
        patch.setattr("experimento.faults.observers.sign_watch.psutil", fake_psutil)
        yield


@dataclass(frozen=True)
class _Machine:
    """The processes and ports of the service."""

    world: World

    def find_pids(self, name: str) -> list[int]:
        if name == "gateway":
            return [_GATEWAY_PID]
        return [_FIRST_COMPONENT_PID + self.world.count_deaths()] if self.world.is_alive() else []

    def list_listeners(self) -> dict[int, set[int]]:
        self.world.clock.sleep(_ANSWER_TIME)
        listeners = {_GATEWAY_PORT: {_GATEWAY_PID}} | {port: set() for port in self.world.list_neighbours()}
        if self.world.is_listening():
            listeners[COMPONENT_PORT] = set(self.find_pids("primary"))
        return listeners

    def ping_component(self, _url: str, **_options: object) -> Response:
        self.world.clock.sleep(_ANSWER_TIME)
        if not self.world.is_listening():
            raise ConnectionRefusedError(111, "Connection refused")
        return Response(200, {}, b"")

    def send_one_request(self, system: System) -> tuple[Record]:
        now = self.world.clock.now
        replica = self.world.find_replica()
        if body := self.world.write_body(replica):
            return (_BodyReader(system).read_body(body, "0" * 32, now, now),)
        return (Record(None, now, now, now, RequestOutcome.ACCEPTED if replica else RequestOutcome.FAILED, None),)


class _BodyReader:
    """Judge a 200 with the readers of `LoadClient`."""

    def __init__(self, system: System) -> None:
        self._request = request = system.tables.request
        self._values = ValueReader(request.count_by) if request.count_by else None
        self._marks = ErrorMarkReader(system.tables.put, str) if reads_error_marks(request) else None

    def read_body(self, body: bytes, request_id: str, sent: int, done: int) -> Record:
        answer = Answer(200, body)
        outcome, _request_id, why = read_answer(answer, self._request, request_id)
        record = Record(request_id, sent, sent, done, outcome, answer.code, why)
        if self._values:
            record = self._values.add_value(record, answer)
        if self._marks and outcome is RequestOutcome.ACCEPTED:
            return self._marks.revise(record, answer)
        return record


@dataclass(frozen=True)
class _Process:
    """A `psutil.Process` without children."""

    pid: int
    machine: _Machine

    def is_running(self) -> bool:
        return self.pid in (_GATEWAY_PID, *self.machine.find_pids("primary"))

    def status(self) -> str:
        return psutil.STATUS_SLEEPING

    def net_connections(self, _kind: str) -> list[SimpleNamespace]:
        ports = [port for port, pids in self.machine.list_listeners().items() if self.pid in pids]
        return [SimpleNamespace(status=psutil.CONN_LISTEN, laddr=SimpleNamespace(port=port)) for port in ports]

    def ppid(self) -> int:
        return 0

    def children(self, **_options: object) -> list[Self]:
        return []


@dataclass(frozen=True)
class _Monitor:
    """A `MonitorView`."""

    world: World
    name = "monitor"
    shows_up = True

    def read(self) -> list[MonitorReport]:
        if self.world.is_alarm_on():
            return [MonitorReport(ReportedState.DOWN, "DOWN")]
        return [MonitorReport(ReportedState.UP, "UP", CERTAIN)]

    def close(self) -> None:
        pass


class _LoadProcess:
    """The `Popen` of an open `load`. It writes each request to its run once that has ended."""

    def __init__(self, words: list[str], world: World, target: ApplicationTarget) -> None:
        values = dict(pairwise(words))
        rate = float(values["--rate"].removesuffix("/s"))
        duration = float(values["--duration"].removesuffix("s"))
        self._model = OpenModel(rate, duration, Arrivals(values["--arrivals"]), int(values["--seed"]))
        self._requirements = [value for option, value in pairwise(words) if option == "--require"]
        self._world = world
        self._target = target
        self._body_reader = _BodyReader(target.system)
        self._folder = Path(values["--runs"]) / "run"
        self._pointer = Path(values["--folder-in"])
        self._ended = SimulatedEvent(world.clock)
        self._is_killed = False
        world.clock.spawn(self._run)

    def poll(self) -> int | None:
        return 0 if self._ended.is_set() else None

    def wait(self) -> None:
        self._ended.wait()

    def kill(self) -> None:
        self._is_killed = True

    def _run(self) -> None:
        clock = self._world.clock
        system = self._target.system
        plan = {
            "version": records.VERSION,
            "model": "open",
            "rate": self._model.rate,
            "duration": self._model.duration,
            "arrivals": self._model.arrivals.value,
            "timeout": CLIENT_TIMEOUT,
            "requirements": self._requirements,
            "experiment": system.tables.name,
            "experiment_file": system.list_entries(self._target.settings.var_dir),
            "hops": [],
            "warnings": [],
        }
        if count_by := system.tables.request.count_by:
            plan["count_by"] = count_by
        self._folder.mkdir()
        records.write_document(self._folder / records.PLAN, {**plan, "interrupted": True, "abandoned": True})
        self._pointer.write_text(str(self._folder), encoding="utf-8")

        started = clock.now
        with (self._folder / records.RECORDS).open("w", buffering=1, encoding="utf-8") as file:
            self._send_requests(file)

        total = len(self._world.requests)
        plan |= {"planned": total, "recorded": total, "duration": round((clock.now - started) / 1e6, 1)}
        plan |= {"started": started, "ended": clock.now, "joined": clock.now, "interrupted": False, "evidence": False}
        events.write_events(self._folder, event_log.read_events(self._target.history, started, clock.now))
        records.write_document(self._folder / records.PLAN, {**plan, "events_from": "supervisor"})
        self._ended.set()

    def _send_requests(self, file: TextIO) -> None:
        clock = self._world.clock
        started = clock.now
        stop_file = self._folder / detection.STOP
        in_flight: list[tuple[int, str]] = []

        def write_ended(until: float) -> None:
            while in_flight and in_flight[0][0] <= until:
                done, line = heapq.heappop(in_flight)
                clock.sleep((done - clock.now) / 1e6)
                file.write(line)

        for offset in self._model.offsets():
            write_ended(started + offset)
            clock.sleep((started + offset - clock.now) / 1e6)
            if self._is_killed or stop_file.exists():
                break
            record = self._send_request()
            heapq.heappush(in_flight, (record.done, record.to_line()))
        write_ended(float("inf"))

    def _send_request(self) -> Record:
        world = self._world
        now = world.clock.now
        replica = world.find_replica()
        world.requests.append(Request(world.clock.seconds, is_served=replica is not None))
        done = now + round(_ANSWER_TIME * 1e6 * world.rng.uniform(0.5, 1.5))
        if body := world.write_body(replica):
            return self._body_reader.read_body(body, f"{len(world.requests):032x}", now, done)
        counts_values = bool(self._target.system.tables.request.count_by)
        if replica:
            value = replica if counts_values else None
            return Record(f"{len(world.requests):032x}", now, now, done, RequestOutcome.ACCEPTED, 200, value=value)
        record = {
            Failure.REFUSAL: Record(None, now, None, done, RequestOutcome.FAILED, None),
            Failure.ERROR: Record(None, now, now, done, RequestOutcome.REFUSED, 500),
            Failure.HANG: Record(None, now, now, now + round(CLIENT_TIMEOUT * 1e6), RequestOutcome.UNKNOWN, None),
        }[world.service.failure]
        no_value = NoValue.NOT_JSON if record.code else NoValue.NO_RESPONSE
        return record._replace(no_value=no_value) if counts_values else record
