"""Run folders: those of earlier releases open whole, messages are stored as codes, newer formats are refused."""

import json
import re
import sqlite3
import unicodedata
from contextlib import closing
from datetime import UTC, datetime

import pytest
from babel.messages import mofile
from click.testing import CliRunner

from comun.errors import StoreUnavailable
from comun.i18n.figures import count, percent
from comun.i18n.language import LOCALE, OURS, _, ngettext, use_language
from experimento.cli import compare as cli_compare
from experimento.cli import report as cli_report
from experimento.exits import Exit
from experimento.reports.judge_folder import judge_folder
from experimento.runs import records, run_folder, stored_messages, trails
from experimento.runs.records import Record, RequestOutcome, UnreadableRun
from experimento.workload.client import classify_error
from observatorio.panel.runs import REPORT, Runs, read_file
from tests.support import releases
from tests.support.releases import FIRST, FIXTURES, SECOND, WITH_EDITS, WITH_OWN_FAULTS, WITH_RESPONSES, WITH_SIGNS

RUNS = sorted(path.relative_to(FIXTURES) for path in FIXTURES.glob("*/runs/*"))
EDITED_FILE = "receptor_de_callcenter/tasks.py"
STORED_SECRET = "tr0mpeta-azul"  # noqa: S105 - made up
ADDED_LINE = "for _attempt in range(3):"


@pytest.fixture
def folder(tmp_path):
    (found,) = (releases.copy(SECOND, tmp_path) / "runs").glob("*-es")
    return found


def fields(value, path=""):
    """Return the path of every field of a JSON value."""
    if isinstance(value, list):
        return set().union(*(fields(item, f"{path}[]") for item in value))
    if isinstance(value, dict):
        return {path}.union(*(fields(item, f"{path}.{key}") for key, item in value.items()))
    return {path}


@pytest.mark.parametrize("language", ["es", "en"])
@pytest.mark.parametrize("path", RUNS, ids=str)
def test_a_released_run_keeps_its_fields_and_its_figures(tmp_path, path, language):
    releases.copy(path.parts[0], tmp_path)
    released = json.loads((tmp_path / path / "summary.json").read_text(encoding="utf-8"))
    with use_language(language):
        judge_folder(tmp_path / path, ())
    summary = json.loads((tmp_path / path / "summary.json").read_text(encoding="utf-8"))
    assert fields(released) - fields(summary) == set()
    assert (summary["verdict"], summary["exit"]) == (released["verdict"], released["exit"])
    assert all(summary["latency"][stage].items() >= shown.items() for stage, shown in released["latency"].items())
    assert (summary["accounting"] is None) == (released["accounting"] is None)  # a plain service has none
    for part, names in {"service": ("good", "total"), "accounting": ("accepted", "available", "clean")}.items():
        if released[part] is not None:
            assert [summary[part][name] for name in names] == [released[part][name] for name in names]


@pytest.mark.parametrize("release", WITH_RESPONSES)
def test_released_responses_stay_partly_read(tmp_path, release):
    (folder,) = releases.copy(release, tmp_path).glob("runs/*-stream")
    assert judge_folder(folder, ())["requests"]["partly_read"] == 3


@pytest.mark.parametrize("release", WITH_RESPONSES)
def test_released_responses_keep_their_counts_before_during_and_after_the_fault(tmp_path, release):
    (folder,) = releases.copy(release, tmp_path).glob("runs/*-faults")
    released = json.loads((folder / "summary.json").read_text(encoding="utf-8"))
    counts = json.loads(json.dumps(judge_folder(folder, ())["count_by"]))
    for row, released_row in zip(counts["rows"], released["count_by"]["rows"], strict=True):
        assert row.items() >= released_row.items()


@pytest.mark.parametrize("release", WITH_OWN_FAULTS)
@pytest.mark.parametrize("pairing", ["id", "time"])
def test_released_own_faults_keep_their_misses_and_detection_times(tmp_path, release, pairing):
    (folder,) = releases.copy(release, tmp_path).glob(f"runs/*-by-{pairing}")
    released = json.loads((folder / "summary.json").read_text(encoding="utf-8"))["detection"]
    detection = json.loads(json.dumps(judge_folder(folder, ())["detection"]))
    assert released["failures"]["seen"] == 12
    assert (detection["failures"], detection["misses"]) == (released["failures"], released["misses"])


@pytest.mark.parametrize("release", WITH_SIGNS)
def test_released_own_faults_from_tables_keep_their_misses_and_detection_times(tmp_path, release):
    (folder,) = releases.copy(release, tmp_path).glob("runs/*-by-rows")
    released = json.loads((folder / "summary.json").read_text(encoding="utf-8"))["detection"]
    detection = json.loads(json.dumps(judge_folder(folder, ())["detection"]))
    assert released["failures"]["seen"]
    assert (detection["failures"], detection["misses"]) == (released["failures"], released["misses"])


@pytest.mark.parametrize("release", WITH_SIGNS)
def test_a_released_sign_still_shows_that_a_masked_fault_happened(tmp_path, release):
    (folder,) = releases.copy(release, tmp_path).glob("runs/*-signs")
    released = json.loads((folder / "summary.json").read_text(encoding="utf-8"))
    summary = judge_folder(folder, ())
    assert (summary["exit"], summary["fault_signs"]) == (Exit.MET, released["fault_signs"])

    (folder / "signs.json").unlink()
    assert judge_folder(folder, ())["exit"] == Exit.INCONCLUSIVE


@pytest.mark.parametrize("release", WITH_SIGNS)
def test_released_failures_stay_those_of_reused_connections(release):
    (folder,) = (FIXTURES / release).glob("runs/*-reused")
    failures = [
        record for record in run_folder.read_run(folder).records if record.outcome is not RequestOutcome.ACCEPTED
    ]
    assert failures
    assert all(record.after_success for record in failures)


def invoke(command, *words):
    return CliRunner().invoke(command, list(map(str, words)), standalone_mode=False, catch_exceptions=False)


@pytest.mark.parametrize("release", WITH_EDITS)
@pytest.mark.parametrize(
    ("pattern", "edited_files"),
    [
        ("runs/*-shipped", []),
        ("runs/*-edited", [EDITED_FILE]),
        ("callcenter-pause", []),  # ed04564d misjudged it, so the verdict may differ
    ],
)
def test_the_report_of_a_released_run_keeps_its_requests_and_its_code(tmp_path, release, pattern, edited_files):
    (folder,) = releases.copy(release, tmp_path).glob(pattern)
    released = json.loads((folder / "summary.json").read_text(encoding="utf-8"))

    summary = json.loads(invoke(cli_report.command, folder, "--format", "json").stdout)

    assert summary["requests"].items() >= released["requests"].items()
    for name in ("accepted", "available", "clean"):
        assert summary["accounting"][name] == released["accounting"][name]
    made_with = summary["run"]["made_with"]
    for name in ("code", "changes", "unloaded_files", "reloaded_files"):
        assert made_with[name] == released["run"]["made_with"][name]
    assert [edit["file"] for edit in made_with["edits"]] == edited_files
    assert (ADDED_LINE in (folder / "report.html").read_text(encoding="utf-8")) == bool(edited_files)


@pytest.mark.parametrize("release", WITH_EDITS)
def test_comparing_released_runs_shows_the_edit_between_them(tmp_path, release):
    data = releases.copy(release, tmp_path)
    (shipped,) = data.glob("runs/*-shipped")
    (edited,) = data.glob("runs/*-edited")

    compared = invoke(cli_compare.command, shipped, edited, "--changed", "código")

    assert compared.return_value == Exit.INCONCLUSIVE  # twelve requests a side
    page = (edited / "compare.html").read_text(encoding="utf-8")
    assert EDITED_FILE in page
    assert ADDED_LINE in page
    assert "smtp.login(" in page
    assert STORED_SECRET not in page


def test_a_secret_that_a_release_stored_leaves_the_report(tmp_path):
    (folder,) = releases.copy("ed04564d", tmp_path).glob("runs/*-edited")
    assert STORED_SECRET in (folder / "summary.json").read_text(encoding="utf-8")
    printed = invoke(cli_report.command, folder, "--format", "markdown").stdout
    written = [(folder / name).read_text(encoding="utf-8") for name in ("summary.json", "report.html")]
    assert not any(STORED_SECRET in text for text in (printed, *written))


def test_a_short_baseline_of_the_shipped_code_that_a_release_doubted_passes(tmp_path):
    reported = invoke(cli_report.command, releases.copy("ed04564d", tmp_path) / "callcenter-pause")
    assert reported.return_value == Exit.MET
    assert "masked>=90%: antes, no concluyente; ahora, cumple" in reported.stderr


@pytest.mark.parametrize("written", ["es", "en"])
def test_the_sentences_of_a_released_run_open_in_both_languages(tmp_path, written):
    (folder,) = (releases.copy(SECOND, tmp_path) / "runs").glob(f"*-{written}")
    for language, start in {"es": "las peticiones de las ventanas", "en": "the requests of the maintenance"}.items():
        with use_language(language):
            assert judge_folder(folder, ())["run"]["warnings"][0].startswith(start)


def test_the_panel_lists_and_serves_a_run_with_an_accented_name(tmp_path):
    runs = Runs(releases.copy(FIRST, tmp_path) / "runs")
    (listed,) = runs.latest()
    assert unicodedata.normalize("NFC", listed["name"]).endswith("-campaña")
    judge_folder(runs.folder(listed["name"]), ())
    assert b"<html" in read_file(runs.folder(listed["name"]) / REPORT)


@pytest.mark.parametrize("name", ["campaña", "campan\u0303a", "負荷", "ñ" * 64])
def test_a_name_may_have_letters_of_any_script(tmp_path, name):
    folder = records.make_folder(tmp_path, name, datetime(2026, 1, 2, tzinfo=UTC))
    assert folder.name == f"20260102-000000-{unicodedata.normalize('NFC', name)}"
    assert records.find_folder(tmp_path / "latest") == folder.resolve()


@pytest.mark.parametrize("form", ["json", "JSON"])
def test_report_prints_the_summary_as_json(folder, form):
    printed = CliRunner().invoke(cli_report.command, [str(folder), "--format", form]).stdout
    assert json.loads(printed) == json.loads((folder / "summary.json").read_text(encoding="utf-8"))


@pytest.mark.parametrize("name", ["run.json", "summary.json"])
def test_a_newer_version_is_refused_by_name_and_left_unchanged(folder, name):
    (folder / name).write_text('{"version": 99, "warnings": {"another": "shape"}}')
    before = {path: path.read_bytes() for path in folder.iterdir()}
    with pytest.raises(UnreadableRun, match=rf"{re.escape(name)}: tiene la versión 99 del formato"):
        judge_folder(folder, ())
    assert {path: path.read_bytes() for path in folder.iterdir()} == before


def test_trails_are_not_read_from_a_ledger_of_a_newer_version(tmp_path):
    logs = releases.copy(SECOND, tmp_path) / "logs"
    assert len(trails.find_ids_between(logs, 0, 2**52)) == 25
    with closing(sqlite3.connect(logs / "ledger.sqlite3")) as ledger:
        ledger.execute("PRAGMA user_version = 99")
    with pytest.raises(trails.LedgerUnreadable, match=r"ledger\.sqlite3: tiene la versión 99"):
        trails.find_ids_between(logs, 0, 2**52)


def messages():
    one, many = stored_messages.load_sources()["load.unsent"]
    return [
        classify_error(TimeoutError(), 2.5, reached=True)[1],
        classify_error(ConnectionRefusedError(111, "refused"), 1, reached=False)[1],
        ngettext(one, many, 1, n=count(1)),
        ngettext(one, many, 1234, n=count(1234)),
        _(stored_messages.load_sources()["load.generator_busy"], share=percent(0.975, 1)),
        _(stored_messages.load_sources()["load.not_reconciled"], why=StoreUnavailable(_("disco lleno"))),
    ]


def write_messages(folder):
    said = messages()
    records.write_document(folder / records.PLAN, {"warnings": said})
    records.write_document(folder / records.RECONCILIATION, {"notes": said})
    with (folder / records.RECORDS).open("w", encoding="utf-8") as file:
        records.write_records(file, (Record(None, 1, 1, 2, RequestOutcome.FAILED, None, reason) for reason in said))
    return {path.name: path.read_text(encoding="utf-8") for path in folder.iterdir()}


def test_a_run_stores_the_same_codes_in_both_languages_and_opens_in_either(tmp_path):
    stored = write_messages(tmp_path)
    with use_language("en"):
        assert write_messages(tmp_path) == stored
    plan = json.loads(stored[records.PLAN])
    assert plan["warnings"][1] == {
        "code": "request.connect_failed",
        "args": {"why": {"code": "os.connection_refused", "args": {}}},
    }
    for language in ("es", "en"):
        with use_language(language):
            run = run_folder.read_run(tmp_path)
            assert run.plan["warnings"] == run.reconciliation["notes"] == messages()
            assert [record.reason for record in run.records] == messages()


def test_outside_text_in_an_argument_is_not_translated():
    stored = {"code": "reconciliation.plain_missing", "args": {"shown": "No disponible :( {n}"}}
    with use_language("en"):
        assert "No disponible :( {n}" in stored_messages.decode(stored)


@pytest.mark.parametrize(
    ("code", "args"),
    [
        ("load.of_another_release", {"n": 1}),
        ("request.status", {"other": 1}),
        ("request.status", [1]),
        ("load.unsent", {"n": 1, "plural": "many"}),
        ("decimal", {"value": 1, "places": 10**12}),
        ("joined", [1]),
    ],
)
def test_an_unknown_code_or_unfit_arguments_are_shown_as_they_are(code, args):
    assert stored_messages.decode({"code": code, "args": args}) == f"{code} {args}"


def test_every_code_names_one_message_of_the_catalogue():
    with (LOCALE / "en" / "LC_MESSAGES" / f"{OURS}.mo").open("rb") as file:
        known = {each.id if isinstance(each.id, str) else tuple(each.id) for each in mofile.read_mo(file)}
    assert [code for code, source in stored_messages.load_sources().items() if source not in known] == []
