"""Users' commands start in the right folder and end together with their descendants."""

import asyncio
import sys
from subprocess import PIPE

import psutil
import pytest

from comun import shell

# The grandchild inherits the pipe, so the output ends only when both have ended.
CHILD = "import time; print(1, flush=True); time.sleep(600)"
PARENT = f"import subprocess, sys; subprocess.run([sys.executable, '-c', '{CHILD}'], process_group={{group}})"


@pytest.mark.parametrize("group", [None, 0])  # `timeout`, for one, starts a process group of its own
@pytest.mark.parametrize("detached", [False, True])
def test_ending_a_command_ends_its_descendants(detached, group):
    with shell.running_command(
        [sys.executable, "-c", PARENT.format(group=group)], detached=detached, stdout=PIPE
    ) as process:
        assert process.stdout.readline().strip() == b"1"
    assert process.communicate(timeout=30)[0] == b""
    assert process.returncode != 0


def test_a_string_runs_in_a_shell_in_the_folder(tmp_path):
    with shell.running_command("echo one> out", tmp_path) as process:
        assert process.wait(30) == 0
    assert (tmp_path / "out").read_text().strip() == "one"


def test_cancelling_ends_an_asynchronous_command(tmp_path):
    async def cancel():
        process = await shell.start_command_async(f'"{sys.executable}" -c "import time; time.sleep(600)"', tmp_path)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(shell.read_output_async(process), 0.05)
        return process.returncode

    assert asyncio.run(cancel()) not in (None, 0)


def test_killing_descendants_spares_what_a_finished_command_left_running():
    """So Ctrl-C on Windows keeps the server that an earlier `undo` started."""
    script = "(sleep 600 >/dev/null & echo $!); echo the subshell has exited; sleep 600"
    with shell.running_command(script, stdout=PIPE) as process:
        server = psutil.Process(int(process.stdout.readline()))
        try:
            assert process.stdout.readline() == b"the subshell has exited\n"
            shell.kill_descendants(process.pid)
            assert process.communicate(timeout=30)[0] == b""
            assert server.status() not in (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE)
        finally:
            server.kill()
