"""`diagnose --replay` on recorded proofs, and what their evidence may hold."""

import json
import stat
from dataclasses import replace

import click
import pytest
from click.testing import CliRunner

from celery_accounting.effects.record import EffectKind
from celery_proof.cli.diagnose import command
from celery_proof.diagnosis import history
from celery_proof.diagnosis.report.before_after import format_time
from celery_proof.diagnosis.stored_proof import EVIDENCE, read_proof, write_proof
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.tests.support.recordings import load_recording
from celery_proof.tests.unit.diagnosis.test_acceptance import list_printed_tables
from comun.errors import ConfigurationError
from experimento.exits import Exit
from tests.support.accounted import ROOT

EARLY_ACK_TABLE = '[[accept]]\ntask = "shop.fulfil"\noutcome = "lost"\nreason = "known"\n'


@pytest.fixture
def recording(tmp_path):
    """A task mails, pushes to Redis and updates its order. It retries only the errors of Redis."""
    return load_recording("errors-27", tmp_path / "proof")


def edit_file(recording, old, new):
    file = recording.folder / "experiment.toml"
    file.write_text(file.read_text().replace(old, new))


def ignore(recording, *entries):
    edit_file(recording, "[put]", f"ignore_effects = {json.dumps(entries)}\n[put]")


def replay(recording, *options, folder=None):
    """Return the exit code, the output and the new folder."""
    runs = recording.folder.parent / "runs"
    words = [
        "--experiment",
        recording.folder / "experiment.toml",
        "--replay",
        folder or recording.folder,
        "--runs",
        runs,
    ]
    done = CliRunner().invoke(command, [*map(str, words), *options], standalone_mode=False, catch_exceptions=False)
    return done.return_value, done.output, history.find_latest_folder(runs)


def test_a_replay_says_when_its_proof_was_made_and_leaves_that_untouched(recording):
    stored = {path: path.read_bytes() for path in recording.folder.iterdir()}
    code, output, folder = replay(recording)
    assert code is Exit.NOT_MET
    assert f"la prueba del {format_time(recording.report)}. No se ejecutó ningún código" in output
    assert replay(recording, folder=folder)[0] is Exit.NOT_MET
    assert {path: path.read_bytes() for path in recording.folder.iterdir()} == stored


def test_the_printed_tables_turn_a_replay_green_and_their_removal_red(recording):
    tables = "\n".join(list_printed_tables(recording.report)).replace('reason = ""', 'reason = "known"')
    edit_file(recording, "[put]", f"{EARLY_ACK_TABLE}{tables}\n[put]")
    code, _output, folder = replay(recording)
    assert code is Exit.MET
    edit_file(recording, tables, "")
    assert replay(recording, folder=folder)[0] is Exit.NOT_MET


def test_an_ignored_effect_is_neither_compared_nor_made_to_fail_and_the_page_lists_it(recording):
    ignore(recording, "mail", "redis")
    assert replay(recording)[0] is Exit.NOT_MET  # for a risk of its settings
    edit_file(recording, "[put]", f"{EARLY_ACK_TABLE}[put]")
    code, _output, folder = replay(recording)
    assert code is Exit.MET
    assert [row.point.effect.kind for row in history.read_report(folder).error_rows] == ["sql", "sql"]
    section = (folder / history.PAGE).read_text("utf-8").partition("Qué no se contó como daño")[2]
    assert "ignore_effects" in section
    assert "correo, shop/tasks.py" in section


@pytest.mark.parametrize(
    ("then", "now", "code"),
    [
        ("mail", "redis", Exit.INCONCLUSIVE),
        ("sql", "sql orders", Exit.INCONCLUSIVE),
        ("sql ordres", "sql orders", Exit.NOT_MET),  # the old entry matched nothing
        ("sql orders", "sql", Exit.NOT_MET),
    ],
)
def test_an_effect_that_is_no_longer_ignored_needs_new_trials(recording, then, now, code):
    usual = replace(recording.proof.usual, ignored_effects=[then])
    write_proof(recording.folder, replace(recording.proof, usual=usual), recording.report)
    ignore(recording, now)
    assert replay(recording)[0] is code


@pytest.mark.parametrize(("old", "new", "key"), [("/orders", "/carts", "put"), ('"5s"', '"9s"', "require.deadline")])
def test_another_request_needs_new_trials(recording, old, new, key):
    edit_file(recording, old, new)
    code, output, folder = replay(recording)
    assert (code, folder) == (Exit.INCONCLUSIVE, None)
    assert f"en: {key}.\nHacen falta ensayos nuevos" in output


@pytest.mark.parametrize(
    ("entry", "code"),
    [
        ("http POST bank.test/v1/debits/*", Exit.INCONCLUSIVE),
        ("file out/*.xyz", Exit.INCONCLUSIVE),
        ("http POST bank.test/v1/debits/ana", Exit.NOT_MET),  # no proof would record these two
        ("file out/ana.xyz", Exit.NOT_MET),
    ],
)
def test_a_name_that_a_new_proof_would_unmask_needs_new_trials(recording, entry, code):
    seen = [(EffectKind.HTTP, "POST bank.test/v1/*/*"), (EffectKind.FILE, "out/*.*")]
    write_proof(recording.folder, replace(recording.proof, seen_effects=seen), recording.report)
    ignore(recording, entry)
    assert replay(recording)[0] is code


def test_a_proof_of_an_earlier_release_is_said_to_have_no_evidence(recording):
    document = next((ROOT / "tests/fixtures/6bb242ff/errors").rglob(history.DOCUMENT))
    code, output, _folder = replay(recording, folder=document.parent)
    assert code is Exit.INCONCLUSIVE
    assert "anterior a la versión 1.6" in output


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('{"version":1', '{"version":2', "versión 2"),
        ('"trials":[', '"trials":[7,', "dañada"),
        ('"time":1', '"time":2', "otro diagnóstico"),
    ],
)
def test_evidence_that_cannot_be_used_is_refused(recording, old, new, message):
    file = recording.folder / EVIDENCE
    file.write_text(file.read_text().replace(old, new, 1))
    with pytest.raises(ConfigurationError, match=message):
        replay(recording)


def test_evidence_may_be_larger_than_a_file_that_a_user_writes(recording):
    proof = replace(recording.proof, trials=recording.proof.trials * 300)
    write_proof(recording.folder, proof, recording.report)
    assert (recording.folder / EVIDENCE).stat().st_size > 16 * 2**20
    assert read_proof(recording.folder, recording.report) == proof


def test_a_wrong_path_leads_to_the_right_folder(recording):
    assert replay(recording, folder=recording.folder / history.DOCUMENT)[0] is Exit.NOT_MET
    with pytest.raises(ConfigurationError, match=r"más reciente es .*proof"):
        replay(recording, folder=recording.folder.parent)


def test_an_accepted_effect_that_is_also_ignored_is_not_called_a_typo(recording):
    ignore(recording, "mail")
    table = EARLY_ACK_TABLE.replace("lost", "effect_twice") + 'errors = ["redis"]\neffects = ["mail", "redis"]\n'
    edit_file(recording, "[put]", f"{table}[put]")
    assert history.read_report(replay(recording)[2]).unmatched == ()


def test_a_replay_takes_no_option_that_runs_trials(recording):
    with pytest.raises(click.UsageError, match="no ejecuta nada"):
        replay(recording, "--prove")


def test_the_evidence_is_private_and_leaves_messages_and_paths_to_the_diagnosis(recording):
    trial = replace(recording.proof.trials[1], failure="KeyError: garcia", file_paths={"site": "uploads/garcia.csv"})
    report = replace(recording.report, crashes=(judge_trial(trial, recording.proof.usual),))
    write_proof(recording.folder, replace(recording.proof, trials=[trial]), report)
    file = recording.folder / EVIDENCE
    assert "garcia" not in file.read_text()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert read_proof(recording.folder, report).trials == [replace(trial, file_paths={"site": ""})]


@pytest.mark.parametrize(("name", "note"), [("one_key", "fixed_key"), ("idle", "idle_tasks")])
def test_a_request_that_never_does_its_work_is_missing_evidence_at_any_severity(tmp_path, name, note):
    recording = load_recording(f"variants/{name}", tmp_path)
    report = recording._replace(report=replace(recording.report, is_high_only=False)).replay()
    assert report.has_note(note)


def test_an_undecided_hang_up_counts_now_and_stays_unexamined_in_the_stored_report(tmp_path):
    recording = load_recording("variants/patch", tmp_path)
    stored, replayed = (
        [row for row in report.error_rows if row.point.fault_code == "hang_up"]
        for report in (recording.report, recording.replay())
    )
    assert [row.is_undecided for row in (*stored, *replayed)] == [False, True]
