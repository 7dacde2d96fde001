"""The user's terminal is never a wrapper, and gets no signal even if the experiment file names it."""

import os
import shlex
import subprocess
import sys
from contextlib import ExitStack, suppress

import psutil
import pytest

from experimento.processes.ancestors import find_wrapper
from experimento.processes.find import require_instance
from experimento.processes.pids import find_pids
from experimento.processes.restart_plan import plan_restart
from experimento.processes.spared import NamesProtectedProcess
from experimento.supervision import rollback
from experimento.supervision.protection import signal_process
from experimento.supervision.terminals import parse_shell_call
from experimento.system.file.fault_tables import Process
from experimento.system.reading import parse_system
from tests.support.waiting import is_gone, wait_until

ON_TERMINAL = "import os, sys; os.login_tty(0); os.execvp(sys.argv[1].lstrip('-'), sys.argv[1:])"
JOB = "sleep 600"
INTERACTIVE = [
    *("bash --init-file rc", "bash --rcfile rc -i", "bash -o vi", "bash -O extglob +o history", "bash -s word"),
    *("-bash --noprofile", "dash -o vi", "zsh -f -o vi", "fish -N -C true", "fish -N --init-command true"),
]


def find_job(shell, command=JOB):
    return wait_until(lambda: [job for job in shell.children() if job.cmdline() == command.split()], 20)[0]


def end_processes(processes):
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.kill()


@pytest.fixture
def open_shell(tmp_path):
    """Start a shell on a terminal of its own, type a line, and return the shell and its job."""

    def start(command, typed=JOB):
        words = shlex.split(command)
        keyboard, terminal = os.openpty()
        stack.callback(os.close, keyboard)
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "TERM": "dumb"}
        argv = [sys.executable, "-Sc", ON_TERMINAL, *words]
        child = stack.enter_context(subprocess.Popen(argv, stdin=terminal, cwd=tmp_path, env=environment))
        os.close(terminal)
        shell = psutil.Process(child.pid)
        stack.callback(lambda: end_processes([shell, *shell.children(recursive=True)]))
        os.write(keyboard, f"{typed}\n".encode())
        return shell, find_job(shell)

    (tmp_path / "rc").write_text("")
    (tmp_path / "run.sh").write_text(f"{JOB}\ntrue\n")
    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize("command", [*INTERACTIVE, "bash -ic celery", "busybox sh", "fish -Cclear", "zsh-5.9 -l"])
def test_an_options_value_is_not_a_script(command):
    assert parse_shell_call(command.split()).is_interactive


@pytest.mark.parametrize("command", [command for command in INTERACTIVE if "ash " in command])
def test_an_interactive_shell_is_no_wrapper(open_shell, command):
    _shell, job = open_shell(command)
    assert find_wrapper(job.pid, is_worker=True) is None


@pytest.mark.parametrize("command", ["sh run.sh -i", "bash -euo pipefail run.sh", f"sh -ec '{JOB}; true'"])
def test_a_script_on_a_terminal_is_a_wrapper(open_shell, command):
    shell, job = open_shell(command, typed="")
    assert find_wrapper(job.pid, is_worker=True).pid == shell.pid


def test_a_file_with_a_terminal_as_its_wrapper_ends_and_restarts_only_the_job(open_shell, tmp_path):
    shell, job = open_shell("bash --init-file rc", f"sleep 601 & {JOB}")
    other_job = find_job(shell, "sleep 601")
    text = f"""
    name = "shop"
    [put]
    url = "http://127.0.0.1:1/"
    [[process]]
    name = "worker"
    command = "^{JOB}$"
    cwd = "."
    wrapper = "^bash --init-file rc$"
    start = "cd . && exec env -u A B=1 bash --init-file rc >>log 2>&1"
    """
    instance = require_instance(parse_system(text, tmp_path / "experiment.toml", os.environ.get), "worker")
    restart = plan_restart(instance, instance.read_environment())
    assert restart.command.endswith(f"exec {JOB}")
    assert "nunca reciben señales" in restart.warning
    assert not instance.describe_missing_wrapper()
    instance.kill()
    assert [is_gone(process.pid) for process in (job, shell, other_job)] == [True, False, False]


@pytest.mark.parametrize("keys", [{"pid_file": "pid"}, {"command": "^bash --rcfile rc$"}])
@pytest.mark.parametrize("part", ["main", "child", "group"])
def test_a_table_that_names_only_a_terminal_is_refused(open_shell, tmp_path, keys, part):
    shell, _job = open_shell("bash --rcfile rc")
    (tmp_path / "pid").write_text(str(shell.pid))
    with pytest.raises(NamesProtectedProcess):
        find_pids(Process.model_validate({"name": "web", "part": part, **keys}), tmp_path)


def test_an_undo_record_does_not_wait_for_a_terminal(open_shell, tmp_path):
    shell, _job = open_shell("bash --rcfile rc")
    rollback.keep(tmp_path, "old", [rollback.terminate(shell.pid), rollback.wait(shell.pid)])
    assert list(rollback.replay(tmp_path, "old")) == ["Se ha deshecho el fallo «old»."]


def test_the_guard_lets_through_only_the_job(open_shell):
    shell, job = open_shell("bash --rcfile rc")
    recipients = []
    for process in (shell, job, psutil.Process(), psutil.Process().parent()):
        signal_process(process, recipients.append)
    assert recipients == [job]
