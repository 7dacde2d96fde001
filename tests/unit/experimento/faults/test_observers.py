"""The sources through which a monitor is read: log files, commands and URLs."""

import json
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest
from pydantic import ValidationError

from comun import secrets
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.http.client import Response
from experimento.faults.detect import detection
from experimento.faults.observers import ReportedState
from experimento.faults.observers.log import MonitorLog, StatePatterns
from experimento.faults.observers.url import StateUrl, WatchedTarget, classify_response
from experimento.faults.target import find_target
from experimento.system.commands import run_fault_command
from experimento.system.evidence.logs import LINE_PATIENCE, open_log
from experimento.system.file.fault_tables import Monitor
from experimento.workload.load import MonotonicClock
from tests.support.waiting import free_port, wait_until

PATTERNS = StatePatterns("^réplica caída$", "réplica activa")
DOWN, UP = "réplica caída\n", "réplica activa\n"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "monitor.log"


@pytest.fixture
def clock():
    return SimpleNamespace(now=0)


def open_monitor(folder, now, **table):
    return closing(MonitorLog(open_log(Monitor(down="x", **table), folder, now), PATTERNS, now))


@pytest.fixture
def log(path, clock):
    with open_monitor(path.parent, lambda: clock.now, log=path.name) as source:
        yield source


def states(source):
    return [reading.state for reading in source.read()]


def append(path, text, encoding="utf-8"):
    with path.open("ab") as file:
        file.write(text.encode(encoding) if isinstance(text, str) else text)


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "cp1252", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_lines_that_arrive_byte_by_byte_are_read_in_any_encoding(path, log, encoding, ending):
    seen = []
    for byte in (DOWN + "otra\n" + UP).replace("\n", ending).encode(encoding):
        append(path, bytes([byte]))
        seen += states(log)
    assert seen == [ReportedState.DOWN, ReportedState.OTHER, ReportedState.UP]


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16-le"])  # the second is PowerShell's `>>`
def test_lines_that_another_program_appends_are_read_in_its_encoding(path, log, encoding):
    append(path, DOWN + UP)
    append(path, (DOWN * 9).replace("\n", "\r\n"), encoding)
    assert states(log) == [ReportedState.DOWN, ReportedState.UP, *[ReportedState.DOWN] * 9]


def test_a_line_without_an_ending_is_read_once_when_it_stops_growing(path, log, clock):
    append(path, DOWN.strip())
    assert [states(log), states(log)] == [[], []]
    clock.now += LINE_PATIENCE
    assert [states(log), states(log)] == [[ReportedState.DOWN], []]
    append(path, "\n" + UP)
    assert states(log) == [ReportedState.UP]


def test_colours_null_bytes_and_binary_lines_do_not_hide_a_report(path, log):
    append(path, b"start\n\xff\x00\xfe\n" + bytes(5_000) + "\x1b[31mréplica caída\x1b[0m\n".encode())
    assert states(log)[-1] is ReportedState.DOWN


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_only_the_end_of_a_long_log_is_read(path, encoding):
    append(path, UP + ("x" * 9_999 + "\n") * 1_700 + DOWN, encoding)
    with open_monitor(path.parent, lambda: 0, log=path.name) as log:
        assert [state for state in states(log) if state is not ReportedState.OTHER] == [ReportedState.DOWN]


def test_a_rotated_log_loses_no_line_of_either_file(path, log, clock):
    append(path, UP)
    assert states(log) == [ReportedState.UP]
    old = path.rename(path.with_suffix(".1"))
    append(old, DOWN)
    assert states(log) == [ReportedState.DOWN]
    append(path, "otra\n")
    assert states(log) == [ReportedState.OTHER]
    clock.now += 1_000_000
    append(old, UP)  # the monitor has not reopened its log yet
    append(path, DOWN, "utf-8")
    assert states(log) == [ReportedState.UP, ReportedState.DOWN]
    assert states(log) == []


@pytest.mark.parametrize("padding", ["", "una línea más larga que todo lo anterior\n"])
def test_a_truncated_log_is_read_from_its_start_even_if_it_has_grown(path, log, padding):
    append(path, UP + UP)
    log.read()
    path.write_text(DOWN + padding, encoding="utf-8")
    assert states(log)[0] is ReportedState.DOWN


def test_a_missing_log_is_empty_and_a_folder_is_unreadable_with_its_path(path, log):
    assert (log.read(), str(path) in log.absence) == ([], True)
    path.mkdir()
    (reading,) = log.read()
    assert (reading.state, str(path) in reading.text) == (ReportedState.UNREADABLE, True)


def test_the_output_of_a_command_is_followed_until_it_exits(tmp_path):
    seen = []
    command = "echo réplica caída; until [ -e end ]; do sleep 0.05; done; echo no such service >&2; exit 3"
    with open_monitor(tmp_path, MonotonicClock().now, command=command) as source:
        assert source.read()[0].state is ReportedState.DOWN
        (tmp_path / "end").touch()
        wait_until(lambda: seen.extend(source.read()) or (seen and seen[-1].state is ReportedState.UNREADABLE), 10)
    assert seen[-1].text == "«echo» terminó con el código 3: no such service"


def test_a_command_that_exits_at_once_is_run_for_each_reading(path):
    append(path, UP)
    with open_monitor(path.parent, MonotonicClock().now, command=f"cat {path.name}") as source:
        assert states(source) == [ReportedState.UP]
        for _alarm in range(2):
            append(path, DOWN)
            assert wait_until(lambda: states(source), 10) == [ReportedState.DOWN]


def test_a_command_that_fails_at_once_is_never_started_again(tmp_path):
    with open_monitor(tmp_path, MonotonicClock().now, command="echo >> starts; exit 1") as source:
        assert [states(source) for _poll in range(3)] == [[ReportedState.UNREADABLE]] * 3
    assert (tmp_path / "starts").read_text() == "\n"


WHERE = {"where": {"/db/up": False}}


@pytest.mark.parametrize(
    ("table", "status", "body", "state"),
    [
        ({}, 200, "", ReportedState.UP),
        ({}, 503, "", ReportedState.DOWN),
        ({}, 404, "", ReportedState.UNREADABLE),
        ({"status": [404]}, 404, "", ReportedState.DOWN),
        ({"status": [503]}, 500, "", ReportedState.UNREADABLE),  # the monitor itself failed
        (WHERE, 200, '{"db": {"up": false}}', ReportedState.DOWN),
        (WHERE, 503, '{"db": {"up": false}}', ReportedState.DOWN),
        (WHERE, 503, '{"db": {"up": true}}', ReportedState.UP),  # another component is down
        (WHERE, 502, '{"detail": "bad gateway"}', ReportedState.UNREADABLE),
        (WHERE, 200, "<html>", ReportedState.UNREADABLE),
        (WHERE, 401, '{"db": {"up": false}}', ReportedState.UNREADABLE),
        ({"down": "db: KO"}, 200, "db: KO", ReportedState.DOWN),
        ({"down": "db: KO"}, 200, "db: OK", ReportedState.UP),
        ({"down": "db: KO", "status": [503]}, 200, "db: KO", ReportedState.UP),
        ({"down": "db: KO", "up": "db: OK"}, 200, "db: suspect", ReportedState.OTHER),
        ({"up": "db"}, 200, '["cache"]', ReportedState.DOWN),  # a list of the live components
    ],
)
def test_the_state_that_a_response_shows(table, status, body, state):
    assert (
        classify_response(Response(status, {}, body.encode()), Monitor(url="http://127.0.0.1/", **table)).state is state
    )


def test_a_url_that_refuses_is_unreadable_and_its_name_has_no_secret():
    port = free_port()
    source = StateUrl(Monitor(url=f"http://ana:secret@127.0.0.1:{port}/state?key=secret"))
    (reading,) = source.read()
    assert (reading.state, source.name) == (ReportedState.UNREADABLE, f"http://127.0.0.1:{port}/state")
    assert "secret" not in reading.text


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({}, "una de estas claves"),
        ({"log": "a", "url": "http://127.0.0.1/", "down": "x"}, "una de estas claves"),
        ({"log": "a"}, "«log» necesita «down»"),
        ({"log": "a", "down": "x|"}, "coincide hasta con una línea vacía"),
        ({"log": "a", "down": "x", "status": [503]}, "«status» necesita «url»"),
        ({"sql": "SELECT 1"}, "«sql» necesita «database»"),
        ({"log": "a", "down": "x", "database": "sqlite:///a"}, "«database» necesita «sql»"),
        ({"target": "a", "down": "x"}, "«down» necesita"),
    ],
)
def test_an_incomplete_monitor_table_is_refused(table, message):
    with pytest.raises(ValidationError, match=message):
        Monitor(**table)


@pytest.mark.parametrize(
    ("content", "passed", "message"),
    [
        (None, None, "aún no existe"),
        ("db UP\ndb DOWN\n", False, "por caído"),
        ("db DOWN\ndb UP\n", True, "se puede leer"),
        ("Address already in use\n", None, "la última: Address already in use"),
    ],
)
def test_the_check_of_a_monitor_names_what_would_stop_an_experiment(path, content, passed, message):
    file = path.with_name("experiment.toml")
    file.write_text(
        "name = 'a'\n[put]\nurl = 'http://127.0.0.1/'\n[[fault]]\nname = 'db'\ninject = 'true'\nundo = 'true'\n"
        "[monitor]\nlog = 'monitor.log'\ndown = '{component} DOWN'\nup = '{component} UP'\n"
    )
    if content:
        path.write_text(content)
    result = detection.check_monitor(find_target(Settings(), str(file)), seconds=0)
    assert (result[0], message in result[1]) == (passed, True)


@pytest.mark.parametrize(
    ("row", "period"),
    [({"interval": 5, "period": None}, 5), ({"interval": 10, "period": 60}, 60), ({"interval": None}, 1)],
)
def test_the_period_of_a_target_is_its_check_interval_or_its_heartbeat(row, period):
    assert WatchedTarget(SimpleNamespace(target=lambda _name: row), "backup").period() == period


def test_a_failed_command_is_named_with_its_first_and_last_line_and_without_its_arguments(tmp_path):
    with pytest.raises(SuiteError) as raised:
        run_fault_command("echo first; echo no such service; exit 7 # secret", tmp_path, key="inject")
    assert str(raised.value) == "«inject (echo)» terminó con el código 7: first … no such service"


def test_a_command_that_does_not_exit_is_an_error(tmp_path):
    with pytest.raises(SuiteError, match="en segundo plano"):
        run_fault_command(
            f"exec '{sys.executable}' -c 'import time; time.sleep(600)'", tmp_path, key="undo", timeout=0.1
        )


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ({"db": {"state": "up"}, "cache": {"state": None}}, "se puede leer"),
        ({"db": {"state": "up"}, "redis": {"state": "up"}}, "no tiene /cache/state; en / hay: db, redis"),
        ({"db": {"status": "up"}}, "no tiene /db/state; en /db hay: status"),
        ({}, "se puede leer"),  # it lists only the components that are down
    ],
)
def test_the_check_notices_a_key_that_the_monitor_lacks(tmp_path, monkeypatch, document, message):
    monkeypatch.setattr(StateUrl, "_fetch", lambda _self: Response(200, {}, json.dumps(document).encode()))
    faults = "".join(f"[[fault]]\nname = '{name}'\ninject = 'true'\nundo = 'true'\n" for name in ("db", "cache"))
    file = tmp_path / "experiment.toml"
    file.write_text(
        f"name = 'a'\n[put]\nurl = 'http://127.0.0.1/'\n{faults}"
        "[monitor]\nurl = 'http://127.0.0.1/'\nwhere = { '/{component}/state' = 'down' }\n"
    )
    passed, text = detection.check_monitor(find_target(Settings(), str(file)), seconds=0)
    assert (passed, message in text) == (message == "se puede leer", True)


@pytest.mark.parametrize("padding", [0, 140, 150, 490, 630, 70_000])
def test_no_part_of_a_secret_survives_the_shortening_of_outside_text(tmp_path, padding):
    canary = "canary0123456789canary"
    secrets.register(canary)
    (tmp_path / "line").write_text(line := f"{'x' * padding} {canary} {'y' * padding}")
    with pytest.raises(SuiteError) as raised:
        run_fault_command("cat line; exit 1", tmp_path, key="inject")
    page = classify_response(Response(500, {}, line.encode()), Monitor(url="http://127.0.0.1/", down="DOWN"))
    assert "canary" not in f"{raised.value} {page.text} {PATTERNS.match(line).text}"
