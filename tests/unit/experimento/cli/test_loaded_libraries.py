"""A command loads no heavy library that it does not use."""

import shutil
import socket
import subprocess
import sys
from pathlib import Path

from comun.config.env_files import SKIP_FILES
from comun.installation import ROOT
from experimento.exits import Exit

HEAVY = {
    *("aiohttp", "apprise", "celery", "jinja2", "kombu", "numpy"),
    *("pydantic", "redis", "requests", "scipy", "sqlalchemy"),
}
RUN = ROOT / "tests/fixtures/253683bc/runs/20261228-004755-es"
EVERY_COMMAND = """
from functools import partial

import test_monitor
from experimento.__main__ import COMMANDS, main, run

names = [[name] for name in COMMANDS]
names += [[name, inner] for name in COMMANDS for inner in getattr(main.get_command(None, name), "commands", ())]
for command, words in [(test_monitor.command, []), *((main, words) for words in names)]:
    assert run(partial(command, [*words, "--help"])) == 0, words
    assert run(partial(command, [*words, "--unknown"])) == 64, words
for line in (
    *("load --rate 5 --threads 2", "load --outage x", "load --require x", "plan --rate 5 --threads 2", "faults run"),
    *("capacity --start 9 --highest 2", "dead-letters --drop --resend", "init", "diagnose", "accept x --reason x"),
):
    assert run(partial(main, line.split())) == 64, line
"""


def run_and_list_libraries(command: str, folder: Path, **variables: str) -> tuple[int, set[str]]:
    """Return the exit code of `python COMMAND` and its heavy libraries. A fork would have them all preloaded."""
    argv = [sys.executable, "-X", "importtime", *command.split()]
    environment = {"VAR_DIR": str(folder), "LOGS_DIR": str(folder), "RUNS_DIR": str(folder), **variables}
    done = subprocess.run(argv, cwd=ROOT, env=environment | SKIP_FILES, capture_output=True, text=True, check=False)
    modules = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    return done.returncode, modules & HEAVY


def test_no_help_or_usage_error_loads_a_heavy_library(tmp_path: Path) -> None:
    script = tmp_path / "every_command.py"
    script.write_text(EVERY_COMMAND)
    assert run_and_list_libraries(str(script), tmp_path, PYTHONPATH=str(ROOT)) == (Exit.MET, set())


def test_the_formats_that_a_command_declares_are_those_that_it_can_write() -> None:
    from experimento.cli import account, account_requests, compare, report
    from experimento.comparison import report as comparison_report
    from experimento.reports import formats

    assert tuple(account_requests.RENDERERS) == account.SUFFIXES
    assert tuple(formats.FORMATS) == report.FORMATS
    assert (*comparison_report.FORMATS, "html") == compare.FORMATS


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
