"""The examples as their reader tries them: load, a fault, the account and a verdict; and a loss that is planted."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from experimento.exits import Exit
from experimento.supervision import broker as embedded
from tests.acceptance.conftest import OURS, ROOT, Suite
from tests.support import forks
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import free_port, is_gone, missing, running_for, wait_until

pytestmark = pytest.mark.early
README = ROOT / "examples" / "README.en.md"


def of_the_page(name: str) -> list[str]:
    """The commands of an example, without what installs something."""
    blocks = re.findall(r"^```bash\n(.+?)\n```$", README.read_text(), re.MULTILINE | re.DOTALL)
    (block,) = (each for each in blocks if f"examples/{name}/" in each)
    return [line for line in str(block).splitlines() if not line.startswith(("pip ", "sudo "))]


class Example:
    """An example in a clone of its reader's, with a broker and a port of its own."""

    def __init__(self, clone: Path, name: str, directory: Path, broker_url: str) -> None:
        self.folder = clone / "examples" / name
        self.var_dir = directory / "var"
        self._clone = clone
        self._runs = directory / "runs"
        foreign = {name: value for name, value in os.environ.items() if not name.startswith(OURS)}
        self._env = foreign | {
            "BROKER_URL": broker_url,
            "PORT": str(free_port()),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "VAR_DIR": str(self.var_dir),
            "RUNS_DIR": str(self._runs),
        }

    def run(self, *lines: str) -> subprocess.CompletedProcess[str]:
        """Type lines into a terminal; the first one that fails does not keep the others from running."""
        text = forks.fork_commands("\n".join(lines).replace("--duration 20s", "--duration 12s"))
        with (self._clone / "typed.txt").open("w+") as output:  # no pipe: what is started would hold it open
            done = subprocess.run(["bash", "-c", text], cwd=self._clone, env=self._env, stdout=output,
                                  stderr=subprocess.STDOUT, text=True, check=False)  # fmt: skip
            output.seek(0)
            return subprocess.CompletedProcess(done.args, done.returncode, output.read())

    def assert_all_end(self) -> None:
        """Wait until nothing is left of what its scripts started, killed ones' children included."""
        wait_until(lambda: not running_for(self.var_dir) and not running_for(self.folder), timeout=60)

    def summary(self) -> dict[str, object]:
        """Return what the last load came to."""
        return dict(json.loads((self._runs / "latest" / "summary.json").read_text()))


@pytest.fixture
def start(clone: Path, tmp_path: Path) -> Iterator[Callable[[str], Example]]:
    process = BrokerProcess(embedded.prepare(tmp_path, free_port()))
    process.start()
    yield lambda name: Example(clone, name, tmp_path, process.broker.tcp_url)
    process.kill()


@pytest.mark.parametrize(
    ("name", "commands", "sound", "planted", "lost", "hop"),
    [
        (
            "store",
            of_the_page("store")[:-1],
            ("store.py", "    ship.delay(order_id)\n"),
            "    order_id[0] in '0123' or ship.delay(order_id)\n",
            lambda request: request[0] in "0123",
            "ship",
        ),
        (
            "courses",
            of_the_page("courses")[:-1],
            ("courses/tasks.py", "    Enrolment.objects.filter(pk=enrolment).update(confirmed=True)\n"),
            "    enrolment % 4 and Enrolment.objects.filter(pk=enrolment).update(confirmed=True)\n",
            lambda request: int(request) % 4 == 0,
            "confirm",
        ),
    ],
)
def test_an_example_goes_from_load_to_verdict_and_what_is_planted_in_it_is_found_and_placed(  # noqa: PLR0917
    start: Callable[[str], Example],
    name: str,
    commands: list[str],
    sound: tuple[str, str],
    planted: str,
    lost: Callable[[str], bool],
    hop: str,
) -> None:
    example = start(name)
    load = example.folder / "experiment.toml"
    load.write_text(
        re.sub('duration = "20s"', 'duration = "8s"', re.sub("requests = 20", "requests = 8", load.read_text()))
    )
    said = example.run(*commands).stdout
    assert "✕" not in said.partition("Carga")[0], said  # the file fits
    assert "lost==0: cumple" in said, said
    assert "worker-kill: " in said
    assert "no se pudo hacer" not in said
    assert "no está como antes" not in said  # the worker came back

    path = example.folder / sound[0]
    path.write_text(path.read_text().replace(sound[1], planted))
    assert planted in path.read_text()
    old = int((example.folder / "worker.pid").read_text())
    example.run(f"kill {old}")
    wait_until(lambda: is_gone(old), timeout=60)
    experiment = f"examples/{name}/experiment.toml"
    done = example.run(f"(cd examples/{name} && sh worker.sh)", f"python -m experimento load --experiment {experiment}")
    assert done.returncode == Exit.BROKEN, done.stdout
    summary: dict = example.summary()
    samples = summary["accounting"]["lost"]["samples"]
    assert samples
    assert all(lost(sample["id"]) for sample in samples)
    assert {sample["hop"] for sample in samples} <= {hop, "charge"}  # the last that is known of it
    assert f"examples/{name}/stop.sh" in of_the_page(name)[-1]
    example.run(of_the_page(name)[-1])
    example.assert_all_end()


def test_every_check_is_accounted_for_while_one_of_two_cells_is_killed(start: Callable[[str], Example]) -> None:
    if shutil.which("haproxy") is None:
        missing("haproxy is not installed: apt-get install haproxy")
    example = start("cells")
    free_port(), free_port()  # those after the balancer's, which the cells take
    *commands, stop = of_the_page("cells")
    said = example.run(*commands).stdout
    assert "✕" not in said.partition("Carga")[0], said  # the file fits
    assert "service>=99%: cumple" in said, said
    assert "lost==0: cumple" in said, said
    assert re.search(r"cell-kill: .+\n.+ perdidas 0 · duplicadas 0", said), said
    assert "no está como antes" not in said
    for cell in ("cell-1", "cell-2"):
        assert (example.folder / cell / "call_center_status.txt").stat().st_size  # each had its part
        verified = example.run(f"VAR_DIR=examples/cells/{cell}/var python -m experimento verify")
        assert verified.returncode == Exit.MET, verified.stdout
    example.run(stop)
    example.assert_all_end()


def test_what_init_writes_of_a_running_application_fits_it_without_an_edit(start: Callable[[str], Example]) -> None:
    example = start("store")
    done = example.run(
        "sh examples/store/start.sh",
        "for _ in $(seq 20); do",  # until the API and the worker are there
        "rm -f first.toml; python -m experimento init http://127.0.0.1:$PORT --out first.toml",
        "grep -q journals first.toml && break; done",
        "python -m experimento check first.toml && python -m experimento init http://127.0.0.1:$PORT --out first.toml",
    )
    example.run("sh examples/store/stop.sh")
    assert done.returncode == Exit.USAGE, done.stdout
    assert "✕" not in done.stdout
    assert "✓ terminada en" in done.stdout
    assert "first.toml: ya existe; elija otro con --out" in done.stdout


def test_the_stores_scripts_still_stop_it_after_its_web_server_was_restarted(start: Callable[[str], Example]) -> None:
    example, init = (
        start("store"),
        """python -m experimento init --force --curl "curl 127.0.0.1:$PORT/orders --json {}\"""",
    )
    example.run("sh examples/store/start.sh", "for _ in $(seq 20); do", f"{init} && break; done")
    try:
        for file in ("experiment.toml", "examples/store/experiment.toml"):
            before = (example.folder / "api.pid").read_text()
            done = example.run(
                f"python -m experimento faults run web-kill --experiment {file} --rate 2/s --duration 4s"
            )
            assert "lost==0: cumple" in done.stdout, done.stdout
            assert (example.folder / "api.pid").read_text() != before
    finally:
        example.run("sh examples/store/stop.sh")
    example.assert_all_end()


def test_the_suites_own_call_center_is_described_likewise(suite: Suite, tmp_path: Path) -> None:
    path = str(tmp_path / "experiment.toml")
    assert suite.run("init", suite.url, "--out", path).returncode == Exit.MET
    done = suite.run("check", path)
    assert done.returncode == Exit.MET, done.stdout + done.stderr
    assert re.search(r"✓ terminada en .+, en 5 saltos", done.stdout)
