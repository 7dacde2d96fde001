"""A command loads no heavy library that it does not use."""

import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from comun.config.env_files import SKIP_FILES
from comun.installation import ROOT
from experimento.exits import Exit

HEAVY = {
    *("aiohttp", "apprise", "celery", "jinja2", "kombu", "numpy"),
    *("pydantic", "redis", "requests", "scipy", "sqlalchemy"),
}
RUN = ROOT / "tests/fixtures/253683bc/runs/20261228-004755-es"


def run_and_list_libraries(command: str, folder: Path, **variables: str) -> tuple[int, set[str]]:
    """Return the exit code of `python COMMAND` and its heavy libraries. A fork would have them all preloaded."""
    argv = [sys.executable, "-X", "importtime", *command.split()]
    environment = {"VAR_DIR": str(folder), "LOGS_DIR": str(folder), "RUNS_DIR": str(folder), **variables}
    done = subprocess.run(argv, cwd=ROOT, env=environment | SKIP_FILES, capture_output=True, text=True, check=False)
    modules = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    return done.returncode, modules & HEAVY


@pytest.mark.parametrize(
    ("command", "libraries"),
    [
        ("-m experimento restart --help", set()),
        ("-m experimento up --help", {"redis"}),
        ("-m experimento load --help", {"aiohttp", "numpy", "pydantic", "redis"}),
        ("-m experimento account --help", {"kombu", "numpy", "pydantic", "redis"}),
        ("test_monitor.py --help", {"numpy"}),
    ],
)
def test_a_command_starts_with_only_its_own_libraries(command: str, libraries: set[str], tmp_path: Path) -> None:
    assert run_and_list_libraries(command, tmp_path) == (Exit.MET, libraries)


def test_status_without_a_suite_loads_only_redis(tmp_path: Path) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = str(closed.getsockname()[1])
    addresses = {"BROKER_URL": f"redis://127.0.0.1:{port}/0", "MONITOR_PORT": port}
    assert run_and_list_libraries("-m experimento status", tmp_path, **addresses) == (Exit.UNAVAILABLE, {"redis"})


def test_the_report_of_a_run_loads_no_network_client(tmp_path: Path) -> None:
    shutil.copytree(RUN, tmp_path / "latest")
    _code, libraries = run_and_list_libraries("-m experimento report", tmp_path)
    assert libraries == {"jinja2", "numpy", "pydantic", "scipy"}
