"""The stored proof and the `[[accept]]` tables of a release (tests/fixtures) mean the same to today's code."""

import json
import re
import shutil
import tomllib
from xml.etree import ElementTree as ET

import pytest
from click.testing import CliRunner

from celery_proof.cli import accept, diagnose
from celery_proof.diagnosis import history
from celery_proof.diagnosis.stored_proof import EVIDENCE, read_proof, write_proof
from experimento.exits import Exit
from tests.support.releases import FIXTURES, WITH_EVIDENCE

REASON = "Older than the proof"  # as in the release's tables
# The evidence stores these sets as lists, in an order that differs between processes.
SETS = (
    *("recorded_tasks", "postponed_tasks", "marked_tasks", "later_tasks", "failed_runs"),
    *("web_processes", "foreign_sites", "excluded_names", "beats", "reading_tasks"),
)
# These keys of a stored worker said only which requests its agent understood. No replay depends on them.
AGENT_FLAGS = {"injects_errors", "expires_keys", "checks_ownership", "publishes_tasks"}
MASKED_ERRORS = {
    "OSError: [Errno 28] No space left on device: 'labels.txt'": "OSError: [Errno 28] No space left on device: '***'",
    "OSError #f601cfa724bdde5f": "OSError #4fe1420c1356c87a",  # the evidence's reference to that message
}


@pytest.fixture(params=WITH_EVIDENCE)
def proof(request, tmp_path):
    """A copy of the folder of a release's proof, which also has its experiment files."""
    return shutil.copytree(FIXTURES / request.param / "replay", tmp_path / "proof")


@pytest.fixture
def exit_codes(proof):
    return read_json(proof / "exit_codes.json")


def read_json(path):
    return json.loads(path.read_text("utf-8"))


def read_tables(file):
    return tomllib.loads(file.read_text("utf-8"))["accept"]


def run(command, file, *options):
    """Return the exit code of a command for an experiment file."""
    words = map(str, ["--experiment", file, "--runs", file.parent.with_name("runs"), *options])
    return CliRunner().invoke(command, list(words), standalone_mode=False, catch_exceptions=False).return_value


def replay(file):
    """Replay the proof next to an experiment file. Return the exit code and the new folder."""
    code = run(diagnose.command, file, "--replay", file.parent)
    return code, history.find_latest_folder(file.parent.with_name("runs"))


def list_cases(path):
    """Return the name of each JUnit case, and whether it failed."""
    cases = ET.parse(path).iter("testcase")  # noqa: S314
    return [(case.get("name"), case.find("failure") is not None) for case in cases]


def assert_keeps(now, released, path="", *, has_tuples=False):
    """Check that JSON has every released value. Its objects may have new keys.

    With `has_tuples`, its lists may have new last items too, since a named tuple is stored as a list.
    """
    if isinstance(released, dict):
        if "can_pause" in released:  # a worker
            released = {key: value for key, value in released.items() if key not in AGENT_FLAGS}
        assert not released.keys() - now.keys(), path
        for key, value in released.items():
            assert_keeps(now[key], value, f"{path}/{key}", has_tuples=has_tuples)
    elif isinstance(released, list) and path.rpartition("/")[2] in SETS:
        assert sorted(now) == sorted(released), path
    elif isinstance(released, list):
        items = now[: len(released)] if has_tuples else now
        assert len(items) == len(released), path
        for index, value in enumerate(released):
            assert_keeps(items[index], value, f"{path}/{index}", has_tuples=has_tuples)
    elif "/sources/" in path and "/lines/" in path:  # an excerpt loses its strings
        assert now == re.sub('"[^"]+"', '"***"', released), path
    else:
        assert now == MASKED_ERRORS.get(released, released), path


def test_the_diagnosis_and_its_evidence_open_whole(proof, tmp_path):
    report = history.read_report(proof)
    stored = read_proof(proof, report)
    assert [trial.point for trial in stored.trials] == [row.point for row in report.crashes[1:]]
    assert {trial.point.trial.value for trial in stored.trials} >= {"deploy", "child_kill", "task_error", "overlap"}

    # The readers skip a field that they do not know, so only writing the files again shows its loss.
    history.write_report(tmp_path, report)
    write_proof(tmp_path, stored, report)
    for name in (history.DOCUMENT, EVIDENCE):
        assert_keeps(read_json(tmp_path / name), read_json(proof / name), name, has_tuples=name == EVIDENCE)


def test_a_replay_gives_the_rows_risks_junit_cases_and_exit_code_of_the_release(proof, exit_codes):
    code, folder = replay(proof / "experiment.toml")
    assert code == exit_codes["prove"] == exit_codes["replay"] == Exit.NOT_MET
    now = read_json(folder / history.DOCUMENT)
    released = read_json(proof / history.DOCUMENT)
    for key in ("crashes", "risks"):
        assert_keeps(now[key], released[key], key)
    assert list_cases(folder / history.JUNIT) == list_cases(proof / history.JUNIT)


def test_the_released_tables_accept_the_same_findings(proof, exit_codes):
    code, folder = replay(proof / "accepted.toml")
    assert code == exit_codes["replay_accepted"] == Exit.MET
    assert history.read_report(folder).unmatched == ()
    # Each table is a case, whose name says what it covers.
    *cases, _headline = list_cases(folder / history.JUNIT)
    assert cases == list_cases(proof / "accepted.xml")[:-1]


def test_a_replay_fails_without_any_one_of_the_released_high_tables(proof):
    file = proof / "accepted.toml"
    text = file.read_text("utf-8")
    high_tables = [table for table in text.split("\n\n") if 'severity = "high"' in table]
    assert high_tables
    for table in high_tables:
        file.write_text(text.replace(table, ""), "utf-8")
        assert replay(file)[0] is Exit.NOT_MET, table


def test_accept_writes_the_released_tables_for_the_stored_proof(proof, exit_codes):
    file = proof / "experiment.toml"
    assert run(accept.command, file, "--all", "--reason", REASON, "--from", proof) == exit_codes["accept"] == Exit.MET
    # They are written in the order of the findings, which does not change what they cover.
    assert_keeps(sorted(read_tables(file), key=repr), sorted(read_tables(proof / "accepted.toml"), key=repr))
    assert replay(file)[0] is Exit.MET


def test_accept_adds_nothing_to_the_released_tables(proof):
    file = proof / "accepted.toml"
    released = file.read_bytes()
    assert run(accept.command, file, "--all", "--reason", REASON, "--from", proof) is Exit.MET
    assert file.read_bytes() == released
