"""The steps of an experiment, on a system whose requests and faults are shell commands."""

import subprocess
import sys
from contextlib import nullcontext

import pytest

from comun.config.settings import Settings
from comun.errors import SuiteError
from experimento.exits import Exit
from experimento.faults import procedure, runner
from experimento.faults.inject.sandbox import Sandbox
from experimento.faults.plan import ExperimentPlan, FaultLoad
from experimento.faults.report.verdict_text import describe_verdict
from experimento.faults.target import find_target
from tests.support import forks

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the commands are those of sh")


class RecordingLoad:
    has_run = False
    is_running = True

    def __init__(self, folder):
        self._steps = folder / "steps"

    def warm_up(self, _seconds):
        with self._steps.open("a") as steps:
            steps.write("load\n")


def prepare(folder, *, request="echo check >> steps", inject="echo inject >> steps", undo="echo undo >> steps"):
    file = folder / "experiment.toml"
    file.write_text(
        f"name = 'shop'\n[put]\ncommand = '{request}'\n"
        f"[[fault]]\nname = 'crash'\ninject = '{inject}'\nundo = '{undo}'\nlasts = '1ms'\n"
    )
    target = find_target(Settings(var_dir=folder / "var"), file)
    target.prepare_history()
    return target, ExperimentPlan(target.find_fault("crash"), FaultLoad(), folder / "crash")


@pytest.fixture
def run_steps(tmp_path, monkeypatch):
    monkeypatch.setattr(procedure, "run_load", lambda *_: nullcontext(RecordingLoad(tmp_path)))
    monkeypatch.setattr("experimento.faults.target.QUIET", 0)
    return lambda **commands: procedure.run_experiment(*prepare(tmp_path, **commands))


def read_steps(folder):
    return (folder / "steps").read_text().split()


def test_an_experiment_checks_loads_injects_undoes_and_checks_again(tmp_path, run_steps):
    outcome = run_steps()
    assert read_steps(tmp_path) == ["check", "load", "inject", "undo", "check"]
    assert outcome.is_steady
    assert outcome.period.injected < outcome.period.undone


def test_nothing_is_injected_into_a_system_that_does_not_work(tmp_path, run_steps):
    with pytest.raises(SuiteError, match="no estaba listo antes de empezar"):
        run_steps(request="echo check >> steps; false")
    assert read_steps(tmp_path) == ["check"]


def test_a_failed_injection_is_undone_and_both_errors_are_reported(tmp_path, run_steps):
    with pytest.raises(SuiteError, match="terminó con el código 3") as error:
        run_steps(inject="exit 3", undo="echo undo >> steps; exit 4")
    assert read_steps(tmp_path) == ["check", "load", "undo"]
    assert "el fallo puede seguir activo" in error.value.__notes__[0]


def test_the_error_of_an_engine_reaches_the_verdict(tmp_path):
    target, plan = prepare(tmp_path)
    missing = ExperimentPlan(plan.fault, FaultLoad(options=("--no-such-option",)), plan.folder)
    fault_run = runner.run_fault(missing, Sandbox(target.history, target.settings, variables=target.environment))
    assert fault_run.exit is Exit.UNAVAILABLE
    assert describe_verdict(fault_run) == "no se pudo hacer: La carga ha terminado con el código 64"
    assert "--no-such-option" in (plan.folder / "output.txt").read_text()


def test_an_interrupt_that_comes_just_after_the_engine_has_ended_is_no_error():
    with subprocess.Popen(["true"], start_new_session=True) as engine:
        engine.wait()
        runner._kill_engine(engine)
    assert engine.returncode == 0


def test_faults_are_run_and_their_actions_imported_without_chaos_toolkit():
    modules = "experimento.cli.faults_run, experimento.faults.engine, experimento.faults.actions"
    done = forks.run([sys.executable, "-c", f"import sys; sys.modules['chaoslib'] = None; import {modules}"])
    assert done.returncode == 0
