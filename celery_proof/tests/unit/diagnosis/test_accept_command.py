"""`accept` on recorded proofs."""

import codecs
import json
import random
import stat
import sys
from dataclasses import replace

import click
import pytest
from click.testing import CliRunner

from celery_accounting.effects.record import EffectKind
from celery_proof.cli.accept import command
from celery_proof.cli.accept_findings import _print_findings
from celery_proof.diagnosis import history
from celery_proof.diagnosis.acceptance import apply_acceptances
from celery_proof.diagnosis.adoption import Adoption, collect_parts, plan_adoption
from celery_proof.diagnosis.harms import list_harms
from celery_proof.diagnosis.inspection import list_tables
from celery_proof.diagnosis.model import choose_exit_code
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.diagnosis.replay import replay_proof
from celery_proof.diagnosis.report import render
from celery_proof.proof.model.harm import LOSSES_AFTER_ERROR
from celery_proof.proof.model.row import ErrorOutcome
from celery_proof.proof.model.severity import UNRATED, Damage, Occasion, Rating
from celery_proof.tests.support.recordings import list_recordings, load_recording
from celery_proof.tests.unit.diagnosis.test_errors import BODY, fail, judge_errors
from celery_proof.tests.unit.diagnosis.test_replay import edit_file, replay
from comun.errors import ConfigurationError
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact
from experimento.exits import Exit
from experimento.system.reading import read_system

pytestmark = pytest.mark.extended

LOW = Rating(Occasion.BRIEF_CRASH, Damage.REPEAT)


@pytest.fixture
def recording(tmp_path):
    """A proof with a risk of the settings and harms in the code, whose diagnosis the user has just seen."""
    recording = load_recording("errors-27", tmp_path / "proof")
    replay(recording)
    return recording


@pytest.fixture
def file(recording):
    return recording.folder / "experiment.toml"


def accept(file, *words, reason="known"):
    words = [*words, "--reason", reason, "--experiment", file, "--runs", file.parent.parent / "runs"]
    done = CliRunner().invoke(command, [*map(str, words)], standalone_mode=False, catch_exceptions=False)
    return done.return_value, done.output


def judge(recording):
    return replay_proof(recording.report, recording.proof, read_system(recording.folder / "experiment.toml", {}.get))


def change_last_diagnosis(tmp_path, **changes):
    folder = history.find_latest_folder(tmp_path / "runs")
    history.write_report(folder, replace(history.read_report(folder), **changes))


def accept_all(report, file):
    """Return the tables that `--all` writes for a judged report."""

    def apply(system):
        return apply_acceptances(replace(report, acceptances=tuple(list_tables(system))))

    after = plan_adoption(file, {}.get, apply, None, "known").after
    assert choose_exit_code(after) is Exit.MET
    return after.acceptances


def rate(report, choose_rating):
    def rate_row(row):
        harms = list_harms(replace(report, crashes=(row,), proofs=()))
        documents = [replace(harm, rating=choose_rating()).to_document(row.effects) for harm in harms]
        return replace(row, diagnoses=tuple(documents), worst_case=None)

    return replace(report, crashes=tuple(map(rate_row, report.crashes)))


def list_novelties(harm, harms):
    """Yield harms that differ from an accepted one in one way."""
    yield replace(harm, task="shop.new")
    yield replace(harm, rating=UNRATED)
    for effect in harm.effects[:1]:
        yield replace(harm, effects=(*harm.effects, replace(effect, kind=EffectKind.HTTP, target="POST new.test/")))
        if harm.is_repeat:
            yield replace(harm, effects=(replace(effect, where="shop/new.py:1"),))
    for kind in LOSSES_AFTER_ERROR.keys() - {other.kind for other in harms} if harm.is_loss else ():
        yield replace(harm, finding=replace(harm.finding, diagnosis=LOSSES_AFTER_ERROR[kind]))
    if harm.is_error:
        failed = replace(harm.trigger.effect, kind=EffectKind.SQL, target="new", is_read=True)
        yield replace(harm, trigger=replace(harm.trigger, effect=failed))


@pytest.mark.parametrize("name", list_recordings())
def test_accepting_all_turns_any_proof_green_and_anything_new_still_fails(name, tmp_path):
    recording = load_recording(name, tmp_path / "proof")
    file = recording.folder / "experiment.toml"
    report = judge(recording)
    chance = random.Random(name)

    mixed = rate(report, lambda: chance.choice([LOW, UNRATED]))
    tables = accept_all(mixed, file)
    (tmp_path / history.DOCUMENT).write_text(history.render_json(mixed).replace(".py:", ".py:1"), "utf-8")
    moved = history.read_report(tmp_path)
    assert choose_exit_code(apply_acceptances(replace(moved, acceptances=tables))) is Exit.MET

    low = rate(report, lambda: LOW)
    tables = accept_all(low, file)
    harms = list(list_harms(low))
    for harm in chance.sample(harms, min(len(harms), 2)):
        for new in list_novelties(harm, harms):
            row = replace(harm.row, point=new.trigger, effects=new.effects, diagnoses=(new.to_document(new.effects),))
            worse = replace(low, crashes=(*low.crashes, row), acceptances=tables)
            assert choose_exit_code(apply_acceptances(worse)) is not Exit.MET, new

    assert accept(file, "--all", "--from", recording.folder)[0] is Exit.MET
    after = judge(recording)
    assert (choose_exit_code(after), rank_findings(after), after.patch.snippets) == (Exit.MET, [], ())
    assert after.unmatched == report.unmatched


def test_the_numbers_stay_those_of_the_diagnosis_and_no_table_is_written_twice(recording, file):
    findings = rank_findings(judge(recording))
    for number in range(1, len(findings) + 1):
        code, output = accept(file, number)
        assert (code, f"Aceptado ahora:\n  {number}. " in output) == (Exit.MET, True)
        assert collect_parts(rank_findings(judge(recording))) == collect_parts(findings[number:])
        written = file.read_bytes()
        code, output = accept(file, number, reason="another")
        assert (code, f"ya cubría:\n  {number}. " in output, file.read_bytes()) == (Exit.MET, True, written)
    assert "sale con 0" in output


@pytest.mark.parametrize("view", ["copies", "wiped_by_save", "wiped_key", "skipped"])
def test_a_race_of_one_request_can_be_accepted(view, tmp_path):
    recording = load_recording(f"races/view-{view}", tmp_path / "proof")
    assert choose_exit_code(recording.replay()) is Exit.NOT_MET

    assert accept(recording.folder / "experiment.toml", 1, "--from", recording.folder)[0] is Exit.MET
    assert choose_exit_code(recording.replay()) is Exit.MET


def test_risks_can_be_accepted_without_a_proof(recording, file, tmp_path):
    change_last_diagnosis(tmp_path, is_proved=False, crashes=(), replay_of="")
    assert "sale con 0" in accept(file, "--all")[1]
    assert "queda como estaba" in accept(file, 1)[1]
    after = judge(recording)
    assert Diagnosis.EARLY_ACK not in {risk.diagnosis for risk in after.risks}
    assert choose_exit_code(after) is Exit.NOT_MET  # for the harm in its code


@pytest.mark.parametrize("note", ["interrupted", "application_broken", "request_failed"])
def test_a_proof_that_did_not_finish_is_never_accepted(file, tmp_path, note):
    change_last_diagnosis(tmp_path, notes=(Fact(note),))
    code, output = accept(file, "--all")
    assert (code, "no terminó" in output, "[[accept]]" in file.read_text()) == (Exit.INCONCLUSIVE, True, False)


def test_missing_evidence_is_named_and_stays(recording, file):
    history.write_report(recording.folder, replace(recording.report, notes=(Fact("persistence_unknown"),)))
    code, output = accept(file, "--all")
    assert code is Exit.MET
    assert all(part in output for part in ("No se puede aceptar", "permiso para INFO", "sale con 2"))
    assert accept(file, "--all")[0] is Exit.INCONCLUSIVE


@pytest.mark.parametrize(
    ("words", "reason", "why"),
    [
        ([], "r", "o --all"),
        ([1, "--all"], "r", "o --all"),
        ([0], "r", "hallazgo 0"),
        (["1,99"], "r", "hallazgo 99"),
        (["first"], "r", "no es el número"),
        ([1], " \n", "en blanco"),
    ],
)
def test_bad_input_leaves_the_file_untouched(file, words, reason, why):
    original = file.read_bytes()
    with pytest.raises(click.UsageError, match=why):
        accept(file, *words, reason=reason)
    assert file.read_bytes() == original


def test_the_numbers_of_an_earlier_release_are_those_on_its_page(recording, file, monkeypatch):
    findings = rank_findings(judge(recording))
    monkeypatch.setattr(render, "rank_findings", lambda report: rank_findings(report)[::-1])
    path = replay(recording)[2] / history.DOCUMENT
    document = json.loads(path.read_text("utf-8"))
    del document["suite_version"]
    path.write_text(json.dumps(document))
    assert accept(file, 1)[0] is Exit.MET
    assert collect_parts(rank_findings(judge(recording))) == collect_parts(findings[:-1])


def test_numbers_that_may_mean_other_findings_are_refused(recording, file, tmp_path):
    path = replay(recording)[2] / history.DOCUMENT
    document = json.loads(path.read_text("utf-8"))
    del document["suite_version"]
    path.with_name(history.PAGE).unlink()
    for text, why in ((json.dumps(document), "de otro modo"), ("{", "legible")):
        path.write_text(text)
        with pytest.raises(ConfigurationError, match=why):
            accept(file, 1)
    path.unlink()
    change_last_diagnosis(tmp_path, file="/other.toml")
    with pytest.raises(ConfigurationError, match="ningún diagnóstico"):
        accept(file, 1)


def test_a_file_with_another_request_or_an_inline_list_is_left_alone(recording, file):
    file.write_text("accept = []\n" + file.read_text())
    with pytest.raises(ConfigurationError, match="como una tabla"):
        accept(file, 1)
    edit_file(recording, "/orders", "/carts")
    assert accept(file, 1)[0] is Exit.INCONCLUSIVE
    assert "[[accept]]" not in file.read_text()


@pytest.mark.parametrize(
    ("mark", "codec", "ending", "tail"),
    [
        (codecs.BOM_UTF8, "utf-8", "\r\n", b""),
        (codecs.BOM_UTF16_LE, "utf-16-le", "\r\n", b""),
        (b"", "cp1252", "\r", b"\x1a"),
    ],
)
def test_the_file_keeps_its_bytes_and_the_reason_its_text(file, mark, codec, ending, tail):
    original = mark + (file.read_text() + "# sin línea final").replace("\n", ending).encode(codec)
    file.write_bytes(original + tail)
    reason = 'año → "${HOME}" \\'
    accept(file, 1, reason=reason)
    assert file.read_bytes().startswith(original)
    assert "\n" not in file.read_bytes().decode(codec).replace(ending, "")
    assert {table.reason for table in read_system(file, {}.get).tables.accept} == {reason}


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX modes and links")
def test_the_file_keeps_its_mode_and_its_link(file):
    file.chmod(0o640)
    link = file.with_name("link.toml")
    link.symlink_to(file)
    accept(link, 1)
    assert (link.is_symlink(), stat.S_IMODE(file.stat().st_mode)) == (True, 0o640)
    assert "[[accept]]" in file.read_text()


def test_an_unnumbered_finding_that_is_partly_covered_is_listed_once(capsys):
    rows = [fail(position, ErrorOutcome.REPEATED, repeated=BODY[:1]) for position in (1, 2)]
    _print_findings({}, [1], Adoption([], rank_findings(judge_errors(rows)), after=judge_errors(rows[:1])))
    output = capsys.readouterr().out
    assert (output.count("  - "), "solo una parte" in output) == (1, True)
