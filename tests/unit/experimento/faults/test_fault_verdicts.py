"""A fault run has the load options and the judge of `load`, and attributes damage and recovery to the fault."""

import json
import os
import subprocess
from dataclasses import replace
from pathlib import Path

import click
import psutil
import pytest
from click.testing import CliRunner

from celery_accounting.event import Event
from comun.errors import SuiteError
from comun.messages import Status
from comun.process_start import read_start_time
from experimento.cli import capacity, capacity_search, faults
from experimento.cli import load as cli_load
from experimento.exits import Exit
from experimento.faults.actions import end, inject
from experimento.faults.catalogue import build_application_faults
from experimento.faults.report import document as table
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.journal_times import find_replacement_time
from experimento.faults.report.json_row import serialise_fault_run
from experimento.faults.report.outcome import measure_result
from experimento.faults.report.verdict_text import describe_verdict, pick_worst_exit
from experimento.reports.judge_folder import judge_folder
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from experimento.stats.verdict import count_requests_needed
from experimento.supervision import fault_history, rollback
from experimento.workload.arrivals import Arrivals
from experimento.workload.load import ClosedModel, OpenModel
from experimento.workload.run import RunSpec
from tests.support.made_run import START, make_run, reconcile, write_run
from tests.support.suite_faults import FAULTS
from tests.unit.experimento.workload.test_load_options import planned

SECOND = 1_000_000
INJECTED = START + 7 * SECOND
SHOP = "name = 'shop'\n[put]\nurl = 'http://shop/{id}'\n[[process]]\nname = 'worker'\npid_file = 'worker.pid'\n"


def describe(folder: Path, tables: str = "") -> Path:
    folder.mkdir(exist_ok=True)
    (folder / "experiment.toml").write_text(SHOP + tables)
    return folder / "experiment.toml"


def show(*words: object) -> dict:
    done = CliRunner().invoke(faults.command, ["show", *map(str, words)], standalone_mode=False)
    if done.exception:
        raise done.exception
    return json.loads(done.stdout)


def order_of(document: dict, monkeypatch: pytest.MonkeyPatch) -> RunSpec:
    """Return the `RunSpec` that `load` builds from the document's options."""
    file = document["configuration"]["experiment"]
    options = document["method"][0]["provider"]["arguments"]["options"]
    return planned(monkeypatch, *options, *(("--experiment", file) if file else ("--url", "http://shop/status")))


def test_faults_has_every_option_of_load_that_describes_the_load_or_its_requirements() -> None:
    shown = {param.name for param in cli_load.command.params if not getattr(param, "hidden", False)}
    of_load = shown - {"url", "until_decided", "name"}
    for name in ("run", "suite", "show"):
        assert of_load - {"lang"} <= {param.name for param in faults.command.commands[name].params}


@pytest.mark.parametrize(
    ("tables", "words"),
    [
        ("[load]\nrate = '3/s'\nduration = '20s'\narrivals = 'poisson'\nseed = 4\ntimeout = '2s'", ""),
        ("[load]\nthreads = 4\nrequests = 20\nlockstep = true\nmaintenance = ['1s-2s']\nsettle = '5s'", ""),
        ("[load]\nshape = '5/s 10s, 20/s 10s'\n[require]\nthat = ['p50<100ms']\noutage = '2s'", ""),
        ("[load]\nrate = 3.125\nduration = 20.125\nsettle = 1.125", ""),  # as text these would be ambiguous
        ("[load]\nrate = '3/s'\nduration = '20s'", "--threads 5 --requests 30 --pause 0 --require service>=90%"),
        ("[load]\nthreads = 4", "--rate 20/min --duration 2min --outage 3 --timeout 1s --settle 0s --seed 9"),
    ],
)
def test_a_fault_gets_the_same_run_spec_as_load(
    tables: str, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    typed = ["--experiment", str(describe(tmp_path, tables)), *words.split()]
    assert order_of(show("worker-kill", *typed), monkeypatch) == planned(monkeypatch, *typed)


@pytest.mark.parametrize(
    ("tables", "share", "outage"),
    [
        ("[load]\nrate = '3/s'", 0.99, 1),
        ("[load]\nthreads = 2", 0.99, 1),
        ("[load]\nrate = '50/s'\narrivals = 'poisson'\n[require]\nthat = ['p99.9<1s', 'service>=90%']", 0.999, 1),
        ("[load]\nrate = '20/s'\n[require]\noutage = '10'", 0.99, 10),
    ],
)
def test_without_a_length_the_load_is_long_enough_to_decide(
    tables: str, share: float, outage: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    order = order_of(show("worker-kill", "--experiment", describe(tmp_path, tables)), monkeypatch)
    assert count_requests_needed(1, share, outage) <= order.model.planned <= 3 * count_requests_needed(0, share, outage)


def test_duration_sets_the_length_of_either_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = describe(tmp_path, "[load]\nrate = '3/s'\nduration = '5s'")
    assert order_of(show("nothing", "--experiment", file, "--duration", "12s"), monkeypatch).model == OpenModel(3, 12)
    assert order_of(show("nothing", "--duration", "12s"), monkeypatch).model == ClosedModel(100, 48, 0.25)
    assert order_of(show("nothing"), monkeypatch).model == ClosedModel(100, 96, 0.25)


@pytest.mark.parametrize("words", ["--requests 5", "--rate 5/s --threads 3"])
def test_options_that_contradict_each_other_are_refused(words: str) -> None:
    with pytest.raises(click.UsageError, match="no va con"):
        show("nothing", "--duration", "12s", *words.split())


def test_a_load_that_is_too_short_to_decide_is_announced() -> None:
    done = CliRunner().invoke(faults.command, ["show", "nothing", "--threads", "4", "--requests", "20"])
    assert "80 peticiones no demostrarán los requisitos" in done.stderr


def test_an_excused_fault_gets_a_maintenance_window_only_with_the_default_requirements(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert order_of(show("broker-refuse"), monkeypatch).maintenance == ((6.2, 22.2),)
    assert order_of(show("broker-refuse", "--require", "service>=99%"), monkeypatch).maintenance == ()
    assert not any(fault.excuse for fault in build_application_faults(["api", "broker"], has_redis=True).values())


def test_capacity_takes_the_files_model_and_outage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def stop(order: RunSpec, *_others: object) -> None:
        raise LookupError(order)

    file = describe(tmp_path, "[load]\nrate = '3/s'\narrivals = 'poisson'\nseed = 4\n[require]\noutage = '20'")
    monkeypatch.setattr(capacity_search, "PreparedRun", stop)
    (order,) = CliRunner().invoke(capacity.command, ["--experiment", str(file)]).exception.args
    assert order.model == OpenModel(25, order.model.duration, Arrivals.POISSON, 4)
    assert order.outage.requests == 20
    assert order.model.planned >= count_requests_needed(0, 0.99, 20)


def played(run: Run, fault: str = "platform-kill", **measured) -> FaultRun:
    return FaultRun(
        FAULTS[fault], run, measure_result(FAULTS[fault], run, INJECTED, INJECTED, unknown=0, steady=True, **measured)
    )


def ending(run: Run, numbers: range, status: Status | None, end: str) -> Run:
    """The same run, in which these requests were accepted and never answered."""
    trails = {**run.trails, **{run.records[number].id: Trail(status, (None,) * 5) for number in numbers}}
    return replace(run, trails=trails, reconciliation=reconcile(trails) | {"in_flight": 0, end: len(numbers)})


HEALTHY = make_run(960, gap=25_000)  # 24 s
SLOW = make_run(72, gap=SECOND // 3, requirements=["service>=50%"])


@pytest.mark.parametrize(
    ("run", "expected"),
    [
        (HEALTHY, Exit.MET),
        (replace(HEALTHY, plan={"requirements": ["service>=99%", "answered_p50<100us"]}), Exit.NOT_MET),
        (make_run(80, gap=300_000), Exit.INCONCLUSIVE),
        (ending(HEALTHY, range(280, 600), None, "cut"), Exit.INCONCLUSIVE),  # unknown is not "slow to recover"
        (ending(HEALTHY, range(279, 280), None, "in_flight"), Exit.INCONCLUSIVE),
        (ending(HEALTHY, range(279, 280), None, "lost_checks"), Exit.BROKEN),
        (replace(HEALTHY, reconciliation=None, trails={}), Exit.MET),  # only the client's view exists
    ],
)
def test_the_table_has_the_verdict_of_the_judge(run: Run, expected: Exit, tmp_path: Path) -> None:
    row = played(run)
    assert pick_worst_exit([row]) == judge_folder(write_run(run, tmp_path / "run"), ())["exit"] == expected
    words = {0: "cumple", 1: "no cumple: ", 2: "no concluyente: ", 3: "hay peticiones perdidas"}
    assert describe_verdict(row).startswith(words[expected])
    assert serialise_fault_run(row)["exit"] == expected
    signs = {line[0] for line in table.list_requirement_lines(row)}
    assert ("✕" in signs, signs == {"✓"}) == (expected in (Exit.NOT_MET, Exit.BROKEN), expected is Exit.MET)


def test_a_run_that_requires_no_failure_is_not_also_held_to_99_per_cent() -> None:
    run = ending(HEALTHY, range(280, 330), None, "unanswered")
    assert "service" in played(run).shortfalls
    assert "service" not in played(replace(run, plan={**run.plan, "requirements": ["failed==0"]})).shortfalls


def test_zero_losses_are_not_reported_while_requests_are_unknown() -> None:
    assert played(ending(HEALTHY, range(3), None, "cut")).result.lost is None


def test_a_fault_that_came_after_the_load_is_not_met() -> None:
    row = played(make_run(1000))  # 5 s
    assert row.exit is Exit.INCONCLUSIVE
    assert "la carga terminó antes" in describe_verdict(row)
    assert table.list_requirement_lines(row)[0].startswith(
        "≈ la carga terminó antes"
    )  # although both requirements are met


def test_requests_that_die_with_the_worker_count_during_the_fault() -> None:
    found = played(ending(SLOW, range(21), None, "lost_checks")).result  # all those of the first 7 s
    assert (found.before.service.total, found.after.service.ratio) == (0, 1.0)
    assert found.during.service.total - found.during.service.good == 21


def test_a_request_that_failed_before_the_fault_counts_before_it() -> None:
    run = ending(SLOW, range(2), Status.UNANSWERED, "unanswered")
    found = played(run, ended={run.records[0].id: START + SECOND, run.records[1].id: INJECTED + 1}).result
    assert [part.service.total - part.service.good for part in (found.before, found.during, found.after)] == [1, 1, 0]


@pytest.mark.parametrize(
    ("back", "recovery", "expected"),
    [(3 * SECOND, 3 * SECOND, Exit.MET), (8 * SECOND, 8 * SECOND, Exit.NOT_MET), (None, None, Exit.NOT_MET)],
)
def test_recovery_includes_the_time_without_a_worker(back: int | None, recovery: int | None, expected: Exit) -> None:
    row = played(SLOW, back=back and INJECTED + back)
    assert (row.result.recovery, row.exit) == (recovery, expected)


def test_a_tolerated_failure_long_after_the_fault_is_no_slow_recovery() -> None:
    run = make_run(72, gap=SECOND // 3, fails=lambda number: number == 60, requirements=["service>=80%"])
    assert (played(run).result.recovery, played(run).exit) == (0, Exit.MET)


def received(process: str, second: float, task: str, queue: str = "celery") -> Event:
    return Event("1", process, "1", str(round(second * SECOND)), "received", task, "", "", "", "work", queue)


@pytest.mark.parametrize(
    ("later", "ready"),
    [
        ([received("new", 11, "waiting")], 11),
        ([received("new", 20, "fresh")], 0),  # the new worker was idle until then
        ([received("old", 9, "other"), received("new", 11, "waiting")], 0),  # no worker stopped
        ([received("new", 11, "waiting", "mail")], 0),  # of another queue
    ],
)
def test_the_journals_show_when_a_replacement_worker_was_ready(later: list[Event], ready: int) -> None:
    sent = {"waiting": 8 * SECOND, "fresh": 20 * SECOND}
    assert find_replacement_time([received("old", 6, "a"), *later], sent, 7 * SECOND, 7 * SECOND) == ready * SECOND


def test_the_judge_corrects_a_clock_that_a_fault_has_set(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    step = order_of(show("clock-forward"), monkeypatch).clock_step
    ahead = {
        check_id: trail._replace(times=tuple(time + (-1) ** number * 3_600 * SECOND for time in trail.times))
        for number, (check_id, trail) in enumerate(HEALTHY.trails.items())
    }
    summary = judge_folder(write_run(replace(HEALTHY, trails=ahead, plan={"clock_step": step}), tmp_path / "run"), ())
    assert summary["exit"] == Exit.MET


def test_two_files_of_one_name_have_their_own_folders(tmp_path: Path) -> None:
    one, other = describe(tmp_path / "a"), describe(tmp_path / "b")
    outs = {show("nothing", "--experiment", file)["method"][0]["provider"]["arguments"]["out"] for file in (one, other)}
    assert len(outs) == 2
    (tmp_path / "link").symlink_to(one.parent)
    folders = [fault_history.folder(tmp_path, file) for file in (one, tmp_path / "link" / one.name, other, None)]
    assert folders[0] == folders[1]
    assert len(set(folders)) == 3


def test_a_file_undoes_its_own_leftovers_and_those_of_earlier_releases_and_up_undoes_all(tmp_path: Path) -> None:
    one, other = (fault_history.create(tmp_path / "var", describe(tmp_path / name)) for name in "ab")
    for name, history in (("one", one), ("other", other), ("earlier", tmp_path / "var")):
        record = rollback.keep(history, name, [])
        record.write_text(json.dumps({**json.loads(record.read_text()), "born": None}))
    assert rollback.replay(one, experiments=False) == ["Se ha deshecho el fallo «one»."]
    assert rollback.replay(tmp_path / "var", experiments=False) == ["Se ha deshecho el fallo «earlier»."]
    assert rollback.replay(tmp_path / "var") == ["Se ha deshecho el fallo «other»."]


@pytest.mark.parametrize("fault", ["worker-kill", "worker-restart", "worker-pause"])
def test_a_process_that_may_not_be_signalled_is_not_started_a_second_time(
    fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_args: object) -> None:
        raise psutil.AccessDenied

    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    monkeypatch.setenv("EXPERIMENT", str(describe(tmp_path, "start = 'touch second'")))
    for method in ("kill", "terminate", "suspend"):
        monkeypatch.setattr(psutil.Process, method, refuse)
    with subprocess.Popen(["sleep", "60"]) as worker:
        (tmp_path / "worker.pid").write_text(str(worker.pid))
        try:
            with pytest.raises(SuiteError, match="No hay permiso"):
                inject(fault)
            assert list(tmp_path.rglob("undo-*")) == []
            end(fault)
        finally:
            worker.kill()
    assert (tmp_path / "worker.pid").exists()


def test_liveness_without_proc_sends_no_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    """On Windows, signal 0 is Ctrl-C."""

    def no_proc(*_args: object, **_kwargs: object) -> None:
        raise FileNotFoundError

    with subprocess.Popen(["true"]) as ended:
        ended.wait()
    monkeypatch.setattr(Path, "read_text", no_proc)
    monkeypatch.setattr(Path, "exists", lambda _path: False)
    monkeypatch.setattr(os, "kill", lambda *_args: pytest.fail("a signal was sent"))
    assert (read_start_time(os.getpid()), read_start_time(ended.pid)) == ("", None)


@pytest.mark.parametrize(("is_own_stall", "recovery"), [(True, 0), (False, 2 * SECOND)])
def test_a_stall_of_the_generator_is_no_backlog(is_own_stall, recovery):
    resumed = INJECTED + 2 * SECOND

    def delay(record):
        if not INJECTED <= record.intended < resumed:
            return record
        late = record._replace(done=resumed + 1_000)
        return late._replace(sent=resumed, lag=resumed - record.intended) if is_own_stall else late

    run = replace(HEALTHY, records=list(map(delay, HEALTHY.records)), reconciliation=None, trails={})
    assert played(run).result.recovery == pytest.approx(recovery, abs=SECOND / 5)
