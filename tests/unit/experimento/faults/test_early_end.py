"""A fault of another system's process is over once something replaces or resumes that process."""

import signal
import subprocess
from contextlib import ExitStack

import psutil
import pytest

from comun.config.settings import Settings
from experimento.faults.inject.early_end import make_end_check
from experimento.faults.target import find_target
from tests.support.waiting import wait_until

FILE = """name = 'shop'
[put]
url = 'http://127.0.0.1:1/'
[[process]]
name = 'web'
command = '^sleep 600$'
cwd = '.'
"""


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:

        def start_instance():
            process = stack.enter_context(subprocess.Popen(["sleep", "600"], cwd=tmp_path))
            stack.callback(process.kill)
            return process

        yield start_instance


def make_check(folder, fault):
    (folder / "experiment.toml").write_text(FILE)
    target = find_target(Settings(var_dir=folder / "var"), str(folder / "experiment.toml"))
    definition = target.find_fault(fault)
    return make_end_check(target.make_injector(definition), definition)


def test_a_kill_ends_with_a_new_process_and_not_with_another_instance(tmp_path, start):
    victim = start()
    start()
    is_over = make_check(tmp_path, "web-kill")
    victim.kill()
    victim.wait()
    assert not is_over()
    start()
    wait_until(is_over, 10)


def test_a_pause_ends_when_something_resumes_the_process(tmp_path, start):
    victim = start()
    is_over = make_check(tmp_path, "web-pause")
    victim.send_signal(signal.SIGSTOP)
    wait_until(lambda: psutil.Process(victim.pid).status() == psutil.STATUS_STOPPED, 10)
    assert not is_over()
    victim.send_signal(signal.SIGCONT)
    wait_until(is_over, 10)
