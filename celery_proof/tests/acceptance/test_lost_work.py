"""One failed mail, call or child process, and each way to retry it or to record it."""

from dataclasses import replace

import pytest

from celery_proof.diagnosis.model import choose_exit_code
from celery_proof.diagnosis.report.render import FORMATS, render_text
from celery_proof.tests.support.races.cases import Case
from celery_proof.tests.support.races.deployment import deploy_races, prove_variant
from celery_proof.tests.support.recordings import load_recording, mark_recorded
from experimento.exits import Exit

pytestmark = pytest.mark.extended
HELPERS = """
import subprocess, psycopg
from celery import chord
app.conf.result_backend = os.environ["BROKER"]
NOTE = "INSERT INTO notes (job) VALUES ('{}')"

@app.task
def mail(job, seconds=0):
    time.sleep(seconds)
    send_mail(job)

@app.task
def finish(job, seconds=0):
    time.sleep(seconds)

@app.task
def note(job):
    sqlite(NOTE.format(job))

@app.task
def note_inline(request, error, traceback, job):
    sqlite(NOTE.format(job))

@app.task
def note_unseen(job):
    with psycopg.connect(os.environ["POSTGRESQL"].replace("+psycopg", "")) as connection:
        connection.execute(NOTE.format(job))
"""
TASK = '\n@app.task(name="{name}", {options})\ndef {name}(job):\n    {body}\n'
RETRY = "autoretry_for=(OSError,), max_retries=2"
# The member that ends last calls the errback.
IN_CHORD = "chord([mail.si(job), {}.si(job + 'b', 0.7)], finish.si(job){}).delay()"
CASES = {  # each with its options, its body, its exit code and a text of its report
    "one_mail": ("", "send_mail(job)", Exit.NOT_MET, "ConnectionRefusedError"),
    "one_call": ("", "post(job, 'call')", Exit.NOT_MET, "Idempotency-Key"),
    "one_child": ("", "subprocess.run(['true'], check=True)", Exit.NOT_MET, "CalledProcessError"),
    "retried_mail": (RETRY, "send_mail(job)", Exit.MET, "avoiding that risks losing it"),
    "retried_call": (RETRY, "post(job, 'call')", Exit.NOT_MET, "a retry repeats an effect"),
    "keyed_call": (RETRY, "post(job, 'call', headers={'Idempotency-Key': job})", Exit.MET, ""),
    "errback": ("", "mail.si(job).on_error(note.si(job)).delay()", Exit.MET, ""),
    "inline_errback": ("", "mail.si(job).on_error(note_inline.s(job)).delay()", Exit.MET, ""),
    "idle_errback": ("", "mail.si(job).on_error(finish.si(job)).delay()", Exit.NOT_MET, "loses accepted work"),
    "unseen_errback": (
        "",
        "mail.si(job).on_error(note_unseen.si(job)).delay()",
        Exit.INCONCLUSIVE,
        "or undoes",
    ),
    "bare_chord": ("", IN_CHORD.format("finish", ""), Exit.NOT_MET, "loses accepted work"),
    "chord_errback": ("", IN_CHORD.format("finish", ".on_error(note.si(job))"), Exit.MET, ""),
    "inline_chord_errback": ("", IN_CHORD.format("finish", ".on_error(note_inline.s(job))"), Exit.MET, ""),
    # These two fail for another reason: a broker that is down leaves their chord half published.
    "namesake_inline": ("", IN_CHORD.format("mail", ".on_error(note_inline.s(job))"), Exit.NOT_MET, "1 high finding"),
    "namesake_errback": ("", IN_CHORD.format("mail", ".on_error(note.si(job))"), Exit.NOT_MET, "1 high finding"),
}


@pytest.fixture(scope="module")
def races(tmp_path_factory):
    sources = [TASK.format(name=name, options=case[0], body=case[1]) for name, case in CASES.items()]
    with deploy_races(tmp_path_factory.mktemp("lost"), [HELPERS, *sources]) as races:
        yield races


@pytest.mark.parametrize("name", mark_recorded(CASES))
def test_lost_work_fails_the_proof_unless_it_is_retried_or_recorded(request, name):
    _options, _body, code, text = CASES[name]
    options = ("--errors", "--severity", "high")
    result = prove_variant(request, "lost", Case(name, "none"), *options, app_keys="")
    assert result.code == code, result.text
    assert text in result.text
    for row in result.report.error_rows:
        if row.outcome == "lost" and row.error.outcome == "failed" and not row.point.lets_effect_happen:
            assert not result.truth["work"][row.request]
        if row.error and row.error.outcome == "recorded":
            assert result.truth["work"][row.request]["insert"]


def test_a_bare_file_fails_a_bare_proof_if_one_503_loses_the_work(races):
    code = races.diagnose_case(Case("one_call", "none"), "--prove", "--task", "one_call", app_keys="")
    (row,) = [row for row in races.report.error_rows if row.point.fault_code == "unavailable"]
    assert not races.count_work(Case("one_call", "none"), row.request)
    assert (code, row.outcome) == (Exit.NOT_MET, "lost")


@pytest.mark.parametrize(
    ("was_high", "key", "code"),
    [
        (False, "", Exit.MET),  # as a proof that was stored while `note` was the default
        (True, "", Exit.NOT_MET),
        (False, 'lost_work = "high"', Exit.NOT_MET),
        (True, 'lost_work = "note"', Exit.MET),
    ],
)
def test_a_stored_proof_keeps_its_lost_work_unless_the_file_sets_it(tmp_path, was_high, key, code):
    recording = load_recording("races/lost-one_mail", tmp_path)
    file = tmp_path / "experiment.toml"
    file.write_text(file.read_text().replace('lost_work = "high"', "").replace("[app]", f"[app]\n{key}"))
    usual = recording.proof.usual
    usual = replace(usual, declared=replace(usual.declared, is_lost_work_high=was_high))
    report = recording._replace(proof=replace(recording.proof, usual=usual)).replay()
    assert choose_exit_code(report) is code
    assert ("reintente `ConnectionRefusedError`" in render_text(report, None)) is (code is Exit.MET)


@pytest.mark.parametrize("form", ["text", "html", "markdown", "junit"])
@pytest.mark.parametrize(
    ("name", "kinds"),
    [
        ("lost-keyed_call", "se probaron: errores; no se probaron: caídas, solapes"),
        ("view-own_column", "se probaron: solapes; no se probaron: caídas, errores"),
    ],
)
@pytest.mark.parametrize("is_high_only", [False, True])
def test_the_all_clear_names_the_kinds_of_fault_that_were_tried(tmp_path, form, name, kinds, is_high_only):
    report = replace(load_recording(f"races/{name}", tmp_path).replay(), is_high_only=is_high_only)
    verdict = "Ningún hallazgo grave" if is_high_only else "Ningún riesgo, y ningún fallo causó daño"
    assert f"{verdict}; {kinds}" in " ".join(FORMATS[form](report, None).split())
