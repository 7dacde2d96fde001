"""Each process started by hand, the API at another port than usual: what runs is found by the broker."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from experimento.exits import Exit
from experimento.supervision.broker import find_binary
from tests.support.terminals import Terminals
from tests.support.waiting import wait_until
from tests.support.workers import APPS

SPAWN = "from billiard import context as c\nc._default_context._default_context = c.SpawnContext()\n"  # as on macOS
WINDOWS = SPAWN + "import celery\ncelery.Celery.IS_WINDOWS = True\n"  # which turns Celery's event loop off


@pytest.fixture
def terminals(tmp_path: Path) -> Iterator[Terminals]:
    find_binary()
    made = Terminals(tmp_path)
    yield made
    made.end()


def test_status_and_load_find_what_was_started_by_hand_by_its_broker(terminals: Terminals, tmp_path: Path) -> None:
    terminals.start(tuple(APPS))
    assert "Monitor: no se sabe" in terminals.run("experimento", "status").stdout  # nothing is told of port 5000
    requests.get(f"http://127.0.0.1:{terminals.port}/status", timeout=60)
    address = f"Monitor: http://127.0.0.1:{terminals.port}/ "
    shown = wait_until(lambda: address in (told := terminals.run("experimento", "status").stdout) and told, timeout=30)
    for name in ("broker", *APPS, "api"):
        assert re.search(rf"│ {name}\b.*│ listo ", shown), shown

    out = ["--runs", str(tmp_path / "runs")]
    words = ["--threads", "2", "--requests", "5", "--pause", "10ms", *out]
    for more in ([], ["--url", f"http://localhost:{terminals.port}"]):
        loaded = terminals.run("experimento", "load", *words, *more)
        assert "Conciliación: perdido 0, duplicado 0, inesperado 0, alterado 0" in loaded.stdout, loaded.stdout
        assert "no se concilia" not in loaded.stdout
        assert loaded.returncode == Exit.INCONCLUSIVE  # ten requests prove nothing


def test_workers_that_nobody_named_have_names_of_their_own(terminals: Terminals) -> None:
    terminals.start(("logs", "platform"))
    told = terminals.run("celery", "-A", APPS["logs"], "inspect", "ping")
    assert "2 nodes online." in told.stdout
    assert len(set(re.findall(r"(logs|platform)-\d+@", told.stdout))) == 2
    assert "DuplicateNodename" not in told.stdout + told.stderr


@pytest.mark.parametrize(
    ("platform", "pool"),
    [(SPAWN, "prefork"), (WINDOWS, "solo"), (WINDOWS, "threads")],
    ids=["macOS", "Windows, solo", "Windows, threads"],
)
def test_checks_reach_both_files_without_fork(terminals: Terminals, tmp_path: Path, platform: str, pool: str) -> None:
    terminals.simulate(platform)
    terminals.start(tuple(APPS), pool)
    for _ in range(3):
        requests.get(f"http://127.0.0.1:{terminals.port}/status", timeout=60).raise_for_status()
    files = [tmp_path / "logs.txt", tmp_path / "call_center_status.txt"]
    wait_until(lambda: [file.exists() and file.read_text().count("\n") for file in files] == [15, 3], timeout=60)
    assert ("SpawnPoolWorker" in terminals.output("monitor")) == (pool == "prefork")
    assert "Respuesta recibida" in terminals.output("monitor")


def test_a_users_task_runs_in_a_spawned_child(terminals: Terminals, tmp_path: Path) -> None:
    terminals.simulate(SPAWN)
    terminals.start(())
    (tmp_path / "launcher.py").write_text(
        "from plataforma_de_mensajes.app import celery\n@celery.task\ndef greet(name): return f'hola, {name}'\n"
    )
    terminals.type("mine", "celery", "-A", "launcher.celery", "worker", "--loglevel=info", "-c1")
    assert terminals.run("celery", "-A", "launcher.celery", "call", "launcher.greet", '--args=["Ana"]').returncode == 0
    wait_until(lambda: re.search("SpawnPoolWorker.* succeeded .*hola, Ana", terminals.output("mine")), timeout=60)
