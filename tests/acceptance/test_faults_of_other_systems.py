"""`faults run` and the real `chaos run` on systems that an experiment file describes, from another folder."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from experimento.exits import Exit
from experimento.supervision import broker as embedded
from tests.support.broker_process import BrokerProcess
from tests.support.faulty_system import CELERY_APP, CHAOS, Service, Terminal, kill_recorded
from tests.support.forks import Fork
from tests.support.waiting import free_port, wait_until

LOAD = "[load]\nrate = '20/s'\nduration = '4s'\n"  # 80 requests
MET = "[require]\nthat = ['service>=90%', 'lost==0']\n"
NOT_MET = "[require]\nthat = ['service>=90%', 'p50<0.001ms']\n"


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    (tmp_path / "home").mkdir()
    return Terminal(tmp_path / "home")


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    running = Service(tmp_path / "shop")
    yield running
    running.stop()


def read(path: Path) -> dict:
    return json.loads(path.read_text())


@pytest.mark.parametrize(
    ("require", "expected"), [(NOT_MET, Exit.NOT_MET), ("", Exit.INCONCLUSIVE)], ids=["slow", "few"]
)
def test_a_fault_run_has_the_files_load_and_the_verdict_of_its_own_report(
    terminal: Terminal, service: Service, require: str, expected: Exit
) -> None:
    done = terminal.experimento("faults", "run", "nothing", "--experiment", service.describe(LOAD + require))
    assert done.returncode == expected, done.stdout
    (folder,) = terminal.runs.iterdir()
    table, summary = read(folder / "faults.json"), read(folder / "nothing" / "latest" / "summary.json")
    assert table["exit"] == table["faults"][0]["exit"] == summary["exit"] == expected
    assert table["faults"][0]["requirements"] == summary["requirements"]
    assert (summary["run"]["plan"]["rate"], summary["requests"]["intended"]) == (20, 80)
    word = {Exit.NOT_MET: "no cumple", Exit.INCONCLUSIVE: "no concluyente"}[expected]
    assert f"  {word}" in done.stdout
    assert f"| {word}" in (folder / "faults.md").read_text()
    assert f'class="verdict" data-state="{summary["verdict"]}"' in (folder / "faults.html").read_text()


def chaos_run(terminal: Terminal, document: dict, *options: str, **variables: str) -> tuple[int, dict, str]:
    """Run a document with the real executable in a new folder, which the exporting command never saw."""
    folder = terminal.folder / "elsewhere"
    folder.mkdir(exist_ok=True)
    (folder / "fault.json").write_text(json.dumps(document))
    words = (CHAOS, "--no-version-check", "--settings", folder / "none.yaml", "run", *options, "fault.json")
    done = terminal.fork(*words, cwd=folder, **variables)
    assert (folder / "journal.json").exists(), done.stdout
    return done.returncode, read(folder / "journal.json"), done.stdout


def exported(terminal: Terminal, fault: str, file: Path) -> dict:
    done = terminal.experimento("faults", "show", fault, "--experiment", file)
    assert done.returncode == 0, done.stdout
    return json.loads(done.stdout)


def released(fault: str, out: Path) -> dict:
    """A document as the previous release exported it: no configuration, no control and no verdict probe."""

    def activity(kind: str, name: str, function: str, **arguments: object) -> dict:
        provider = {"type": "python", "module": "experimento.faults.actions", "func": function, "arguments": arguments}
        return {"type": kind, "name": name, "provider": provider}

    told, undo = f"{out}/folder", activity("action", "undo", "end", fault=fault)
    load = activity("action", "la carga", "load", threads=4, requests_each=20, pause=0.25, out=str(out), told=told)
    return {
        "title": fault,
        "description": fault,
        "steady-state-hypothesis": {"title": "ok", "probes": [activity("probe", "ok", "steady") | {"tolerance": True}]},
        "method": [
            load | {"background": True},
            activity("probe", "la carga ha empezado", "loading", seconds=1.0, told=told),
            activity("action", "inject", "inject", fault=fault) | {"pauses": {"after": 0}},
            undo,
        ],
        "rollbacks": [undo],
    }


def test_an_exported_fault_names_its_system_and_runs_twice_from_another_folder(
    terminal: Terminal, service: Service
) -> None:
    load = LOAD.replace("4s", "12s")  # requests must follow the recovery, also when a busy machine delays the fault
    document = exported(terminal, "worker-kill", service.describe(load + MET))
    for _time in range(2):
        old = (service.folder / "worker.pid").read_text()
        code, journal, output = chaos_run(terminal, document)
        assert (code, journal["status"], journal["deviated"]) == (0, "completed", False), output
        assert (service.folder / "worker.pid").read_text() != old
        assert "el experimento arrancó «worker» de nuevo" in output
        (summary,) = map(read, terminal.runs.glob("*/latest/summary.json"))
        (injected,) = (event["at"] for event in summary["events"]["list"] if event["kind"] == "injected")
        assert summary["run"]["started"] + 1_000_000 < injected  # not at once, because of the first run's records


@pytest.mark.parametrize(("require", "expected"), [(MET, Exit.MET), (NOT_MET, Exit.NOT_MET)], ids=["met", "not met"])
def test_an_experiment_has_the_same_verdicts_under_faults_run_and_under_chaos_run(terminal, service, require, expected):
    fault = "name = 'mark'\ninject = 'touch down'\nundo = 'rm down'\nconfirm_command = 'test ! -e down'\nlasts = 1"
    file = service.describe(f"{LOAD.replace('4s', '8s')}{require}[[fault]]\n{fault}\n")
    done = terminal.experimento("faults", "run", "mark", "--experiment", file)
    _code, journal, output = chaos_run(terminal, exported(terminal, "mark", file))

    assert done.returncode == journal["steady_states"]["after"]["probes"][-1]["output"] == expected, output
    summaries = map(read, terminal.runs.glob("**/*-faults/summary.json"))
    first, second = ([(item["text"], item["verdict"]) for item in summary["requirements"]] for summary in summaries)
    assert first == second


def test_chaos_run_deviates_unless_the_verdict_is_met(terminal: Terminal, service: Service) -> None:
    done = terminal.experimento("faults", "show", "nothing", "--experiment", service.describe(LOAD))
    code, journal, output = chaos_run(terminal, json.loads(done.stdout[done.stdout.index("{") :]))
    assert (code, journal["deviated"]) == (1, True), output
    assert journal["steady_states"]["after"]["probes"][-1]["output"] == Exit.INCONCLUSIVE


@pytest.mark.parametrize(("require", "expected"), [(MET, 0), (NOT_MET, 1)], ids=["met", "not met"])
def test_a_document_of_the_previous_release_runs_and_is_judged(
    terminal: Terminal, service: Service, require: str, expected: int
) -> None:
    document = released("worker-kill", terminal.runs)
    code, journal, output = chaos_run(terminal, document, EXPERIMENT=str(service.describe(require)))
    assert (code, journal["status"], journal["deviated"]) == (expected, "completed", bool(expected)), output


@pytest.mark.parametrize("kind", ["current", "without the hypothesis", "previous release"])
def test_a_failed_injection_is_never_reported_as_completed(terminal: Terminal, service: Service, kind: str) -> None:
    file = service.describe(f"[app]\nbroker = 'redis://127.0.0.1:{free_port()}/0'\n{LOAD}{MET}")  # no broker is there
    document = released("broker-drop", terminal.runs) if "previous" in kind else exported(terminal, "broker-drop", file)
    options = ["--hypothesis-strategy", "before-method-only"] if "without" in kind else []
    code, journal, output = chaos_run(terminal, document, *options, EXPERIMENT=str(file))
    assert code == 1, output
    assert journal["status"] in ("failed", "interrupted")
    assert [run["activity"]["name"] for run in journal["run"] if run["status"] == "failed"] == ["inject"]
    assert "Veredicto" not in output


def test_an_experiment_that_never_began_is_not_completed(terminal: Terminal, service: Service) -> None:
    document = exported(terminal, "worker-kill", service.describe(LOAD + MET))
    kill_recorded(service.folder / "worker.pid")
    code, journal, output = chaos_run(terminal, document)
    assert (code, journal["status"], journal["run"]) == (1, "failed", []), output


@pytest.mark.parametrize("first", ["faults run", "chaos run"])
def test_a_second_experiment_is_refused_while_a_fault_is_active(
    terminal: Terminal, service: Service, first: str
) -> None:
    prices, may_end = service.folder / "prices", service.folder / "may-end"
    prices.write_text("good")
    inject = "cp prices saved; printf broken > prices; until test -e may-end; do sleep 0.05; done"
    file = service.describe(
        f"{LOAD}{MET}[[fault]]\nname = 'swap'\ninject = '{inject}'\nundo = 'cp saved prices'\nlasts = 1\n"
    )
    document = exported(terminal, "swap", file)
    (terminal.folder / "first.json").write_text(json.dumps(document))
    faults_run = ("-m", "experimento", "faults", "run", "swap", "--experiment", file)
    chaos = (CHAOS, "--no-version-check", "--settings", "none.yaml", "run", "first.json")
    words = faults_run if first == "faults run" else chaos
    holder = Fork([sys.executable, *words], cwd=terminal.folder, env=terminal.env)
    try:
        wait_until(lambda: prices.read_text() == "broken", 60)
        runs = set(terminal.runs.iterdir())
        for second in (document, released("swap", terminal.runs)):
            code, _journal, output = chaos_run(terminal, second, EXPERIMENT=str(file))
            assert (code, "espere a que termine" in output) == (1, True), output
        refused = terminal.fork(*faults_run)
        assert (refused.returncode, "espere a que termine" in refused.stdout) == (Exit.UNAVAILABLE, True)
        assert (prices.read_text(), set(terminal.runs.iterdir())) == ("broken", runs)
    finally:
        may_end.touch()
        holder.wait()
    assert prices.read_text() == "good"


def test_two_files_with_the_same_name_have_separate_fault_histories(
    terminal: Terminal, service: Service, tmp_path: Path
) -> None:
    other = Service(tmp_path / "other")
    try:
        commands = {
            fault: [sys.executable, "-m", "experimento", "faults", "run", fault, "--experiment", each.describe(
                LOAD.replace("4s", "10s") + MET)]
            for fault, each in (("worker-kill", service), ("worker-restart", other))
        }  # fmt: skip
        at_once = [Fork(words, cwd=terminal.folder, env=terminal.env) for words in commands.values()]
        assert [process.wait() for process in at_once] == [Exit.MET, Exit.MET]
    finally:
        other.stop()
    for fault, words in commands.items():
        (folder,) = terminal.runs.glob(f"*/{fault}")
        events = read(folder / "latest" / "summary.json")["events"]["list"]
        assert {event["name"] for event in events if event["kind"] != "started"} == {fault}  # that names a process
        assert read(folder.parent / "faults.json")["experiment"]["file"] == str(words[-1])


def test_tasks_that_die_with_their_worker_belong_to_the_fault_and_recovery_includes_its_absence(
    tmp_path: Path,
) -> None:
    broker = BrokerProcess(embedded.prepare(tmp_path, free_port()))
    broker.start()
    terminal = Terminal(tmp_path, SHOP_BROKER=broker.broker.tcp_url)
    (tmp_path / "shop.py").write_text(CELERY_APP)
    # The PID is there at once, and the worker three seconds later: only the journals show that.
    (tmp_path / "worker.sh").write_text(
        f"echo $$ > worker.pid; sleep $1; exec '{sys.executable}' -m celery -A shop worker -P threads -c 40 "
        "--without-mingle --without-gossip --loglevel info > worker.log 2>&1"
    )
    (tmp_path / "experiment.toml").write_text(
        "name = 'shop'\n[app]\nbroker = '${SHOP_BROKER}'\njournals = 'journals'\n[put]\ntask = 'work'\nargs = [6]\n"
        "[[hop]]\ntask = 'work'\n[load]\nrate = '3/s'\nduration = '14s'\n"
        "[[process]]\nname = 'worker'\npid_file = 'worker.pid'\nstart = 'sh worker.sh 3'\n"
    )
    with subprocess.Popen(["sh", "worker.sh", "0"], cwd=tmp_path, env=terminal.env) as first:
        try:
            log = tmp_path / "worker.log"
            wait_until(lambda: log.exists() and "ready" in log.read_text(), timeout=60)
            done = terminal.experimento("faults", "run", "worker-kill", "--experiment", "experiment.toml")
        finally:
            first.kill()
            kill_recorded(tmp_path / "worker.pid")
            broker.kill()
    assert done.returncode == Exit.BROKEN, done.stdout
    (row,) = read(next(terminal.runs.glob("*/faults.json")))["faults"]
    assert row["before"]["good"] == row["before"]["total"]
    assert row["lost"] > 0
    # A message that was not yet acknowledged at the kill is held instead of lost.
    assert row["during"]["total"] - row["during"]["good"] == row["lost"] + row["held"]
    assert row["recovery"] > 3_000_000  # a lower bound that the start script sets
