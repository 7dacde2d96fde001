"""Named targets' checks in the log manager's files: `verify` and `trail`, with no suite running."""

import json
import shutil
import sqlite3
import time
from contextlib import closing

import pytest
from click.testing import CliRunner

from comun.causes import Cause, Code
from comun.checks import make_failed
from comun.errors import SuiteError
from comun.ids import add_target_key, from_bytes, target_key
from comun.ledger_format import ANSWERS, LEDGER, LOGS
from comun.messages import Hop
from experimento.cli.trail import command
from experimento.reconciliation.findings import Kind
from experimento.reconciliation.verify import reconcile_directory
from experimento.runs.trails import count_checks_between, find_ids_between
from log_manager.ledger import Ledger
from tests.support.ledger import ROOT, START, read_lines, statuses_of, told_by

KEY, CAUSE = target_key("api"), Cause(Code.STATUS, "HTTP 500")
OWN = [told_by(Hop.RECEIVED, number) for number in (1, 3)]
BROKEN = make_failed(add_target_key(told_by(Hop.RECEIVED, 2).id, KEY), told_by(Hop.RECEIVED, 2).trail, CAUSE)
HEALTHY = told_by(Hop.RECEIVED, 4)._replace(id=add_target_key(told_by(Hop.RECEIVED, 4).id, KEY))


@pytest.fixture
def ledger(tmp_path):
    with closing(Ledger(tmp_path, lambda ids: [], names={KEY: "api"})) as ledger:
        for _redelivery in range(2):
            ledger.record(Hop.RECEIVED, [OWN[0], BROKEN, OWN[1], HEALTHY])
        yield ledger


@pytest.fixture
def trail(tmp_path):
    def run(*words):
        environment = {"VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path)}
        return CliRunner().invoke(command, words, env=environment, catch_exceptions=False)

    return run


def test_named_checks_have_five_lines_and_no_answer_line(ledger, tmp_path):
    assert len(read_lines(tmp_path / LOGS)) == 20
    assert read_lines(tmp_path / ANSWERS) == statuses_of(1, 3)
    report = reconcile_directory(tmp_path, list)
    assert (report.clean, report.checks, report.archived) == (True, 4, 0)
    assert report.notes[-1].startswith("2 consultas son de destinos con nombre")


def test_a_loads_figures_leave_named_checks_out(ledger, tmp_path):
    report = reconcile_directory(tmp_path, list, [check.id for check in OWN])
    assert (report.clean, report.checks, report.available, report.unavailable, report.notes) == (True, 2, 1, 1, ())
    assert find_ids_between(tmp_path, START, START + 10_000) == {check.id for check in OWN}
    assert count_checks_between(tmp_path, START, START + 10_000) == len(OWN)


def test_a_named_checks_missing_line_is_found(ledger, tmp_path):
    lines = read_lines(tmp_path / LOGS)
    (tmp_path / LOGS).write_text("".join(f"{line}\n" for line in lines[:7] + lines[8:]))
    (finding,) = reconcile_directory(tmp_path, list).findings
    assert (finding.kind, finding.hop, finding.ids) == (Kind.LOST, Hop.ANSWERED, (BROKEN.id,))


def test_trail_shows_the_target_the_cause_and_the_five_lines(ledger, tmp_path, trail):
    output = trail(f"http://127.0.0.1:5000/status/{BROKEN.id.upper()}").output
    assert output.splitlines()[-5:] == read_lines(tmp_path / LOGS)[5:10]
    assert all(
        text in output for text in (" api\n", "código de estado inesperado (HTTP 500)", "logs.txt:6", "logs.txt:10")
    )


def test_trail_finds_the_lines_in_a_rotated_file_and_rebuilds_deleted_ones(ledger, tmp_path, trail):
    lines = read_lines(tmp_path / LOGS)
    rotated = (tmp_path / LOGS).rename(tmp_path / f"{LOGS}.1")
    assert json.loads(trail(HEALTHY.id, "--format", "json").output)["places"][0] == {"file": rotated.name, "line": 16}
    rotated.unlink()
    shown = json.loads(trail(HEALTHY.id, "--format", "json").output)
    assert (shown["lines"], shown["places"], shown["cause"]) == (lines[15:], [None] * 5, None)


def test_trail_uses_the_time_zone_of_the_log_manager(ledger, tmp_path, trail, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "ABC+07:13")
        time.tzset()
        output = trail(BROKEN.id, "--format", "json").output
    time.tzset()
    assert json.loads(output)["lines"] == read_lines(tmp_path / LOGS)[5:10]


@pytest.mark.parametrize("release", ["789c1e5", "a53dd44"])
def test_trail_reads_the_files_of_a_release_before_and_after_a_named_check(tmp_path, trail, release):
    shutil.copytree(ROOT / "tests" / "fixtures" / release / "logs", tmp_path, dirs_exist_ok=True)
    tmp_path.chmod(0o700)
    with closing(sqlite3.connect(tmp_path / LEDGER)) as db:
        (raw,) = db.execute("SELECT max(id) FROM checks WHERE status = 0").fetchone()
    before = json.loads(trail(from_bytes(raw), "--format", "json").output)
    assert (before["target"], before["cause"]["code"], len(before["lines"])) == ("default", "unrecorded", 5)
    assert set(before["lines"]) <= set(read_lines(tmp_path / LOGS))
    with closing(Ledger(tmp_path, names={KEY: "api"})) as ledger:
        ledger.record(Hop.RECEIVED, [BROKEN])
    assert json.loads(trail(from_bytes(raw), "--format", "json").output) == before
    assert json.loads(trail(BROKEN.id, "--format", "json").output)["cause"]["detail"] == "HTTP 500"


@pytest.mark.parametrize(("hop", "status"), [(Hop.RELAYED, "in_flight"), (Hop.ABANDONED, "unanswered")])
def test_trail_shows_a_check_without_an_answer(ledger, trail, hop, status):
    ledger.record(hop, [check := told_by(hop, 7)])
    shown = json.loads(trail(check.id, "--format", "json").output)
    assert (shown["status"], list(shown["hops"])) == (status, ["requested", hop.name.lower()])


def test_trail_refuses_an_unknown_or_malformed_id(ledger, trail):
    with pytest.raises(SuiteError, match="no tiene la consulta"):
        trail(told_by(Hop.RECEIVED, 9).id)
    assert trail("12345").exit_code == 2


def test_pruning_the_ledger_removes_the_causes_too(ledger, tmp_path):
    for name in (LOGS, ANSWERS):
        (tmp_path / name).unlink()
    ledger.cut(START + 1_000_000)
    with closing(sqlite3.connect(tmp_path / LEDGER)) as db:
        assert db.execute("SELECT (SELECT count(*) FROM checks), count(*) FROM causes").fetchone() == (0, 0)
