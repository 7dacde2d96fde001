"""The process that forks the suite's others, with small programs instead of them."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from asyncio.subprocess import Process
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import psutil
import pytest

from comun.config.env_files import SKIP_FILES
from comun.config.settings import Settings
from comun.installation import ROOT
from experimento.supervision import forkserver as module
from experimento.supervision.forkserver import ForkedProcess, ForkServer
from experimento.supervision.plan import plan_processes
from experimento.supervision.probes import Probes
from tests.support.waiting import is_gone, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the fork server needs pidfd_open")

PROGRAM = """
import os, signal, sys
words = (*sys.argv[1:], os.environ["WORD"], os.getsid(0) == os.getpid(), "json" in sys.modules)
sys.stdout.write(" ".join(map(str, words)) + "\\n")
sys.stdout.flush()
if sys.argv[1] == "stay":
    signal.pause()
sys.exit(int(sys.argv[1]))
"""


class Stage:
    """A nursery that has loaded something, and what its programs print."""

    def __init__(self, folder: Path) -> None:
        (folder / "program.py").write_text(PROGRAM)
        path = os.pathsep.join((str(ROOT), str(folder)))
        self.nursery = ForkServer(dict(os.environ) | {"PYTHONPATH": path, "WORD": "palabra"})
        self._output = folder / "output.txt"

    async def start(self, *words: str) -> Process | ForkedProcess:
        argv = (sys.executable, "-m", "program", *words)
        with self._output.open("ab") as output, Path(os.devnull).open() as kept:
            return await self.nursery.start(
                argv, is_loaded=True, output=output.fileno(), kept=kept.fileno(), orphaned=signal.SIGKILL
            )

    def said(self) -> list[str]:
        return self._output.read_text().splitlines()

    def play(self, scene: Coroutine[Any, Any, None], *modules: str) -> None:
        async def whole() -> None:
            await self.nursery.load(("json", "no_such_module", *modules))
            try:
                await scene
            finally:
                await self.nursery.close()

        asyncio.run(whole())


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


def test_a_program_runs_as_if_it_were_started_by_itself_but_with_its_modules_loaded(stage: Stage) -> None:
    async def scene() -> None:
        started = [await stage.start(code, "más") for code in ("0", "7")]
        assert [await each.wait() for each in started] == [0, 7]
        assert sorted(stage.said()) == ["0 más palabra True True", "7 más palabra True True"]

    stage.play(scene())


def test_who_is_told_to_end_or_killed_says_by_which_signal(stage: Stage) -> None:
    async def scene() -> None:
        polite, killed = await stage.start("stay"), await stage.start("stay")
        polite.terminate()
        os.kill(killed.pid, signal.SIGKILL)
        assert (await polite.wait(), await killed.wait()) == (-signal.SIGTERM, -signal.SIGKILL)
        with pytest.raises(ProcessLookupError):
            polite.terminate()

    stage.play(scene())


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP])
def test_without_the_nursery_nobody_lives_on_and_the_next_is_started_by_itself(
    stage: Stage, how: signal.Signals
) -> None:
    async def scene() -> None:
        forked = await stage.start("stay")
        nursery = psutil.Process(forked.pid).parent()
        assert nursery
        nursery.send_signal(how)
        if how is signal.SIGSTOP:  # then it is missed as soon as it should tell of an end
            os.kill(forked.pid, signal.SIGKILL)
        assert await forked.wait() == -signal.SIGKILL
        wait_until(lambda: is_gone(forked.pid), timeout=10)
        assert await (await stage.start("0")).wait() == 0
        assert stage.said()[-1] == "0 palabra True False"

    stage.play(scene())


def test_a_nursery_that_stands_still_keeps_nobody_waiting_for_a_fork(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene() -> None:
        forked = await stage.start("stay")
        nursery = psutil.Process(forked.pid).parent()
        assert nursery
        nursery.suspend()
        monkeypatch.setattr(module, "_FORK_TIMEOUT", 0.0)
        started = await asyncio.wait_for(asyncio.gather(stage.start("0"), stage.start("7")), 60)
        assert [await each.wait() for each in started] == [0, 7]
        assert await forked.wait() == -signal.SIGKILL

    stage.play(scene())


def test_a_program_is_forked_until_a_preloaded_module_is_edited(stage: Stage, tmp_path: Path) -> None:
    (tmp_path / "shared.py").write_text("WORD = 'old'")
    (tmp_path / "program.py").write_text("import shared; print(shared.WORD)")

    async def scene() -> None:
        await (await stage.start()).wait()
        (tmp_path / "link").hardlink_to(tmp_path / "shared.py")  # no edit
        before = await stage.start()
        await before.wait()
        (tmp_path / "shared.py").write_text("WORD = 'edited'")
        after = await stage.start()
        await after.wait()
        assert [isinstance(process, ForkedProcess) for process in (before, after)] == [True, False]
        assert stage.said() == ["old", "old", "edited"]

    stage.play(scene(), "shared")


@pytest.mark.parametrize(
    "source",
    [
        "import threading, time; threading.Thread(target=time.sleep, args=(600,)).start()",  # a fork would lose it
        "import socket; connection = socket.socket()",  # all forks would share it
        "import sys; sys.modules['monitor.worker'] = sys",
        "import time; time.sleep(0.05); open(__file__, 'a').write('#')",  # an edit during the preload
    ],
)
def test_nothing_is_forked_after_a_module_did_what_forks_cannot_share(
    stage: Stage, tmp_path: Path, source: str
) -> None:
    (tmp_path / "shared.py").write_text(source)

    async def scene() -> None:
        process = await stage.start("0")
        assert not isinstance(process, ForkedProcess)
        assert await process.wait() == 0

    stage.play(scene(), "shared")


def test_the_suites_own_modules_can_be_shared(stage: Stage) -> None:
    specs = plan_processes(Settings(targets="t.toml"), Probes("redis://127.0.0.1:1/0", ""), sockets=99, broker=None)

    async def scene() -> None:
        assert isinstance(await stage.start("0"), ForkedProcess)

    stage.play(scene(), *(module for spec in specs for module in spec.loads))


NO_FORK = """
import os
fork = os.fork
def scarce():
    if os.path.exists(os.environ["SCARCE"]):
        raise BlockingIOError(11, "Resource temporarily unavailable")
    return fork()
os.fork = scarce
"""


def test_a_fork_that_fails_ends_nobody_and_the_program_is_started_by_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SCARCE", str(tmp_path / "scarce"))
    (tmp_path / "no_fork.py").write_text(NO_FORK)
    stage = Stage(tmp_path)

    async def scene() -> None:
        living = await stage.start("stay")
        (tmp_path / "scarce").touch()
        other = await stage.start("7")
        assert isinstance(other, Process)
        assert await other.wait() == 7
        assert not is_gone(living.pid)
        (tmp_path / "scarce").unlink()
        assert isinstance(await stage.start("0"), ForkedProcess)

    stage.play(scene(), "no_fork")


def test_closing_it_leaves_nobody(stage: Stage) -> None:
    left: list[int] = []

    async def scene() -> None:
        left.append((await stage.start("stay")).pid)

    stage.play(scene())
    wait_until(lambda: is_gone(left[0]), timeout=10)


LACKING = """
import json, os, sys
from importlib import import_module
for module in {loads}:
    import_module(module)
before = {{name.partition(".")[0] for name in sys.modules}}
for application in {applications}:
    if not os.fork():
        import_module(application)
        packages = {{name.partition(".")[0] for name in sys.modules}} - before - sys.stdlib_module_names
        print(json.dumps([application, sorted(packages)]), flush=True)
        os._exit(0)
    os.wait()
"""
SUITE = plan_processes(Settings(), Probes("redis://127.0.0.1:1/0", ""), sockets=10_000, broker=None)
OWN = {
    "plataforma_de_mensajes",
    "receptor_de_callcenter",
    "log_manager",
    "monitor",
    "observatorio",
    "comun",
    "experimento",
}


def test_a_new_process_has_every_package_from_the_nursery(tmp_path: Path) -> None:
    """Importing them takes most of a second, in which it serves nobody."""
    loads = [module for spec in SUITE for module in spec.loads]
    applications = [spec.argv[3].partition(":")[0].removesuffix(".celery") for spec in SUITE]
    code = LACKING.format(loads=loads, applications=applications)
    env = {"LOGS_DIR": str(tmp_path), "VAR_DIR": str(tmp_path), **SKIP_FILES}
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, env=env, capture_output=True, text=True, check=True)
    lacking = {name: set(packages) - OWN for name, packages in map(json.loads, done.stdout.splitlines())}
    assert lacking == {name: set() for name in applications}, done.stderr
