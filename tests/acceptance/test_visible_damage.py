"""A suite that is hurt says so, names the cure, and loses no line."""

import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress

import psutil
import pytest
import requests

from comun.ledger_format import ANSWERS, LEDGER, LOGS
from experimento.exits import Exit
from tests.acceptance.test_durability import QUICK, ask, kill_at_once, plain_redis, read_answers  # noqa: F401
from tests.support.terminals import Terminals
from tests.support.waiting import is_gone, missing, wait_until

# Root ignores a file's permissions, unless it gives up that capability.
OBEYS_PERMISSIONS = ("setpriv", "--bounding-set=-dac_override") if os.geteuid() == 0 else ()
RIVAL = "otro log manager ya usa este Redis"


def wait_for_answers(suite, count):
    wait_until(lambda: suite.lines(ANSWERS) >= count and suite.outbox_size() == 0, 60)
    assert len(read_answers(suite)) == count


def wait_for_problem(suite, *texts):
    """Wait until the terminal, the panel and `status` have all these texts. Return what `status` prints."""

    def has_all(output):
        return all(text in " ".join(output.replace("suite      │", "").split()) for text in texts)

    wait_until(lambda: has_all(suite.output()), 30)
    wait_until(lambda: has_all(" ".join(requests.get(f"{suite.url}/api/state", timeout=60).json()["problems"])), 30)
    status = suite.run("status", "--check")
    assert (status.returncode, has_all(status.stdout)) == (Exit.UNAVAILABLE, True), status.stdout
    return status.stdout


def paste_cure(suite, output):
    subprocess.run(re.search(r": ((?:mv|chmod) .*)", output)[1], shell=True, check=True)  # noqa: S602
    wait_until(lambda: suite.run("status", "--check").returncode == Exit.MET, 30)


@pytest.mark.parametrize("name", [LOGS, LEDGER])
def test_a_read_only_file_is_named_and_its_cure_loses_no_line(launch_suite, tmp_path, name):
    if OBEYS_PERMISSIONS and not shutil.which("setpriv"):
        missing("setpriv")
    variables = {"prefix": OBEYS_PERMISSIONS, "VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path)}
    suite = launch_suite(**variables).wait_ready()
    ask(suite)
    assert suite.interrupt() == Exit.MET
    (tmp_path / name).chmod(0o400)

    suite = launch_suite(**variables).wait_ready("no puede escribir. Ctrl-C")
    for _ in range(5):
        ask(suite)
    paste_cure(suite, wait_for_problem(suite, str(tmp_path / name), "permiso denegado"))
    wait_for_answers(suite, 6)
    assert "Todo listo" not in suite.output()
    assert suite.run("verify").returncode == Exit.MET


@pytest.mark.parametrize("is_running", [False, True])
def test_a_ledger_that_is_cut_short_is_named_and_its_cure_loses_no_line(launch_suite, tmp_path, is_running):
    variables = {"VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path)}
    suite = launch_suite(**variables).wait_ready()
    for _ in range(20):
        ask(suite)
    wait_for_answers(suite, 20)
    earlier_lines = (tmp_path / LOGS).read_text()
    with closing(sqlite3.connect(tmp_path / LEDGER)) as ledger:
        wait_until(lambda: not ledger.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0], 30)
    assert suite.interrupt() == Exit.MET
    if is_running:
        suite = launch_suite(**variables).wait_ready()
    os.truncate(tmp_path / LEDGER, (tmp_path / LEDGER).stat().st_size // 2)
    if not is_running:
        suite = launch_suite(**variables).wait_ready("no puede escribir. Ctrl-C")

    wait_for_problem(suite, str(tmp_path / LEDGER), "dañado")  # before any check needs it
    for _ in range(5):
        ask(suite)
    paste_cure(suite, wait_for_problem(suite, "dañado"))
    wait_for_answers(suite, 25)
    assert (tmp_path / LOGS).read_text().startswith(earlier_lines)
    assert suite.lines(LOGS) == 125
    assert suite.run("verify").returncode == Exit.MET
    wait_until(lambda: "«logs» vuelve a avanzar" in suite.output(), 30)


def test_a_pool_child_that_waits_for_a_locked_ledger_says_so(tmp_path):
    terminals = Terminals(tmp_path)
    try:
        terminals.start(("logs", "monitor", "platform", "callcenter"), "prefork")
        url = f"http://127.0.0.1:{terminals.port}/status"
        requests.get(url, timeout=60)
        wait_until(lambda: (tmp_path / ANSWERS).exists() and (tmp_path / ANSWERS).read_text(), 60)
        with closing(sqlite3.connect(tmp_path / LEDGER, timeout=60)) as ledger:
            ledger.execute("BEGIN IMMEDIATE")
            requests.get(url, timeout=60)
            wait_until(lambda: "lo tiene bloqueado" in terminals.run("experimento", "status").stdout, 60)
        wait_until(lambda: terminals.run("experimento", "status", "--check").returncode == Exit.MET, 60)
        assert (tmp_path / ANSWERS).read_text().count("\n") == 2
    finally:
        terminals.end()


@pytest.fixture
def small_disk(tmp_path):
    folder = tmp_path / "disk"
    folder.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m,mode=700", "tmpfs", folder], check=False).returncode:
        pytest.skip("mounting a small disk needs root")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def test_a_full_disk_is_called_full(small_disk, plain_redis, launch_suite):  # noqa: F811
    suite = launch_suite(BROKER_URL=plain_redis.url, VAR_DIR=str(small_disk / "var"), LOGS_DIR=str(small_disk))
    suite.wait_ready()
    filler = small_disk / "filler"
    filler.write_bytes(bytes(shutil.disk_usage(small_disk).free - 16_384))  # too little for SQLite's shared memory
    assert "disco lleno" in requests.get(f"{suite.url}/status", timeout=60).json()["detail"]

    send_line = "from log_manager import celery; celery.send_task('write_log', ['Ana', 'hola', '2026-01-01 10:00:00'])"
    subprocess.run([sys.executable, "-c", send_line], env=suite.env, check=True)
    wait_for_problem(suite, "El log manager no puede escribir", "(disco lleno)")
    filler.unlink()
    wait_until(lambda: "Ana - hola" in suite.read(small_disk / LOGS), 30)


def test_status_says_that_the_embedded_brokers_disk_is_full(small_disk, launch_suite):
    suite = launch_suite(VAR_DIR=str(small_disk / "var")).wait_ready()
    filler = small_disk / "filler"
    with suppress(OSError):
        filler.write_bytes(bytes(shutil.disk_usage(small_disk).total))
    wait_until(lambda: "disco lleno" in suite.run("status").stdout, 60)
    filler.unlink()


@pytest.mark.parametrize("is_discarded", [False, True])
def test_checks_that_wait_for_another_broker_are_counted(plain_redis, launch_suite, tmp_path, is_discarded):  # noqa: F811
    variables = {"VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path), **QUICK}
    api = launch_suite(options=["api"], BROKER_URL=plain_redis.url, **variables).wait_ready()
    for _ in range(20):
        ask(api)
    kill_at_once(api)
    plain_redis.kill_and_start()

    suite = launch_suite(**variables).wait_ready()
    wait_until(lambda: "20 consultas aceptadas con otro broker" in suite.output(), 30)
    ask(suite)
    wait_for_answers(suite, 1)
    verified = suite.run("verify", "--format", "json")
    report = json.loads(verified.stdout)
    assert (verified.returncode, report["lost_checks"]) == (Exit.BROKEN, 20)

    advice = re.search(r"con BROKER_URL=(?P<url>\S+) .* borre los archivos (?P<files>\S+)", report["notes"][-1])
    if is_discarded:
        subprocess.run(f"rm {advice['files']}", shell=True, check=True)  # noqa: S602
    else:
        assert suite.interrupt() == Exit.MET
        suite = launch_suite(BROKER_URL=advice["url"], **variables).wait_ready()
        wait_for_answers(suite, 21)
    assert suite.run("verify").returncode == Exit.MET


def test_a_second_ledger_is_refused_for_as_long_as_the_first_lives(plain_redis, launch_suite, tmp_path):  # noqa: F811
    first = launch_suite(BROKER_URL=plain_redis.url).wait_ready()
    ask(first)
    wait_for_answers(first, 1)
    copy = shutil.copytree(first.logs_dir, tmp_path / "copy", ignore=shutil.ignore_patterns("var"))
    second = launch_suite(BROKER_URL=plain_redis.url, LOGS_DIR=str(copy))
    assert second.process.wait(120) == Exit.USAGE
    assert RIVAL in second.output()
    assert str(first.logs_dir) in second.output()

    by_hand = [sys.executable, "-m", "celery", "-A", "log_manager.celery", "worker", "-Q", "logs", "--pool=solo"]
    refused = subprocess.run(by_hand, env=second.env, capture_output=True, text=True, timeout=120, check=False)
    assert (refused.returncode, RIVAL in refused.stderr) == (Exit.USAGE, True)

    kill_at_once(first)
    third = launch_suite(BROKER_URL=plain_redis.url, LOGS_DIR=str(copy)).wait_ready()
    ask(third)
    wait_for_answers(third, 2)


@pytest.mark.parametrize("command", ["up", "broker"])
def test_stop_finds_a_suite_whose_folder_was_deleted(tmp_path, command):
    terminals = Terminals(tmp_path)
    terminals.env["MONITOR_PORT"] = str(terminals.port)
    terminals.simulate("")  # a process with a command line of its own
    terminals.type("suite", "experimento", command)
    try:
        wait_until(lambda: re.search("Todo listo|por sí solos", terminals.output("suite")), 60)
        processes = psutil.Process(terminals.get_pid("suite")).children(recursive=True)
        subprocess.run(["rm", "-rf", tmp_path / "var"], check=False)
        wait_until(lambda: "se han borrado" in terminals.output("suite"), 30)
        for other_command in ("status", "up"):
            assert "se han borrado" in terminals.run("experimento", other_command).stderr
        assert "ninguna suite" in terminals.run("experimento", "stop", VAR_DIR=str(tmp_path)).stdout

        assert "se ha detenido" in terminals.run("experimento", "stop").stdout
        assert terminals.wait("suite") == Exit.MET
        wait_until(lambda: all(is_gone(process.pid) for process in processes), 30)
    finally:
        terminals.end()
