"""Verdicts on risks, their rendering, and the choice of the earlier diagnosis."""

import io
import json
import re
from dataclasses import replace

import click
import pytest
from click.testing import CliRunner

from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import DiagnosisReport, Risk, RiskState, choose_exit_code, judge_risks
from celery_proof.diagnosis.patch import Patch, Snippet
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report import render as wording
from celery_proof.diagnosis.report.risk_text import format_proof
from celery_proof.proof.model.severity import Damage, Occasion, Rating
from celery_proof.proof.under_load import Proof
from comun.errors import ConfigurationError
from experimento.causes.catalogue import SETTINGS, Diagnosis, Remedy
from experimento.causes.findings import Finding, to_document
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.cli import report as report_cli
from experimento.exits import Exit
from experimento.output.terminal import WIDE, make_literal_console

EARLY = Risk(Diagnosis.EARLY_ACK, Diagnosis.EARLY_ACK.remedy, Fact("early_ack"), ("work",))
GAP = Risk(Diagnosis.POP_GAP, Diagnosis.POP_GAP.remedy, Fact("pop_gap"), is_tradeoff=True)


def finding(diagnosis, task="work", **more):
    return to_document(Finding(diagnosis, "lost", 5, diagnosis.remedy, task, **more))


def kill(*diagnoses, **counts):
    counts = {"accepted": 30, "lost": 5 * len(diagnoses), **counts}
    return Proof(Trial.WORKER_KILL, "w-kill-busy", counts=counts, diagnoses=diagnoses)


def report(risks=(EARLY,), *proofs, late="False", time=1.0):
    settings = {"task_acks_late": late, "worker_pool": "prefork"}
    return DiagnosisReport("app", "/app.toml", time, {"celery": "5.3.4"}, settings, risks, (), proofs, bool(proofs))


def text_of(after, before=None):
    screen = make_literal_console(file=io.StringIO(), width=WIDE)
    render.print_text(screen, after, before)
    return screen.file.getvalue()


@pytest.mark.parametrize(
    ("proofs", "state"),
    [
        ((), RiskState.PREDICTED),
        ((kill(finding(Diagnosis.EARLY_ACK)),), RiskState.DEMONSTRATED),
        ((kill(),), RiskState.NOT_SEEN),
        # "Not seen" needs every request to be accounted for.
        ((kill(unknown=1),), RiskState.UNDECIDED),
        ((kill(pending=3),), RiskState.UNDECIDED),
        ((kill(accepted=0),), RiskState.UNDECIDED),
        ((replace(kill(), is_partial=True),), RiskState.UNDECIDED),
        ((kill(finding(Diagnosis.UNDECIDED, candidates=(Diagnosis.EARLY_ACK,))),), RiskState.UNDECIDED),
        # It also needs the right fault.
        ((Proof(Trial.BASELINE, "nothing", counts={"accepted": 30}),), RiskState.UNTRIED),
        ((Proof(Trial.WORKER_KILL, "w-kill-busy", error="not running"),), RiskState.UNTRIED),
    ],
)
def test_the_state_of_a_risk(proofs, state):
    (verdict,) = (verdict for verdict in judge_risks(report((EARLY,), *proofs)) if verdict.risk)
    assert verdict.state is state


@pytest.mark.parametrize(
    ("diagnosis", "code"),
    [
        (report(), Exit.NOT_MET),
        (report((EARLY,), kill()), Exit.NOT_MET),
        (report((GAP,)), Exit.MET),
        (report((GAP,), kill()), Exit.MET),
        (report((GAP,), kill(finding(Diagnosis.POP_GAP))), Exit.NOT_MET),
        (report((), kill(finding(Diagnosis.TASK_ERROR))), Exit.NOT_MET),
        (report((), kill(finding(Diagnosis.UNDECIDED))), Exit.NOT_MET),
        (report((), kill(unknown=2)), Exit.INCONCLUSIVE),
        (report((), Proof(Trial.BASELINE, "nothing", error="refused")), Exit.INCONCLUSIVE),
        (replace(report(()), notes=(Fact("no_worker"),)), Exit.INCONCLUSIVE),
    ],
)
def test_the_exit_code(diagnosis, code):
    assert choose_exit_code(diagnosis) is code


def test_a_finding_about_another_task_does_not_demonstrate_a_risk():
    verdicts = judge_risks(report((EARLY,), kill(finding(Diagnosis.EARLY_ACK, "mail"))))
    assert [(verdict.risk, verdict.state) for verdict in verdicts] == [
        (None, RiskState.DEMONSTRATED),
        (EARLY, RiskState.NOT_SEEN),
    ]


def test_a_demonstrated_risk_has_its_cause_evidence_remedy_and_price():
    text = text_of(report((EARLY, GAP), kill(finding(Diagnosis.EARLY_ACK))))
    assert "app: 1 riesgo, 1 demostrado" in text
    for part in (
        "Celery 5.3.4",
        "`acks_late` está desactivado",
        "5 perdidas",
        "Active `task_acks_late`",
        "idempotente",
    ):
        assert part in text


def test_before_and_after_show_the_changed_setting_the_risk_and_the_losses():
    before, after = report((EARLY,), kill(finding(Diagnosis.EARLY_ACK))), report((), kill(), late="True")
    rows = [re.split("  +", line) for line in text_of(after, before).splitlines()]
    assert [row for row in rows if len(row) == 3 and row[1:] != ["Antes", "Después"]] == [
        ["task_acks_late", "False", "True"],
        [Diagnosis.EARLY_ACK.title, "Demostrado", "Sin riesgo"],
        ["w-kill-busy", "aceptadas: 30, perdidas: 5", "aceptadas: 30"],
    ]


@pytest.mark.parametrize(
    ("earlier", "states"),
    [
        (report(), ["Riesgo", "Riesgo"]),
        (report((EARLY,), kill(finding(Diagnosis.EARLY_ACK))), ["Demostrado", "Riesgo"]),
    ],
)
def test_a_risk_that_the_settings_still_allow_does_not_read_as_fixed(earlier, states):
    rows = [re.split("  +", line) for line in text_of(report((EARLY,), kill()), earlier).splitlines()]
    assert [Diagnosis.EARLY_ACK.title, *states] in rows


def test_settings_alone_do_not_clear_a_cause_that_only_a_fault_showed():
    before, after = report((), kill(finding(Diagnosis.TASK_ERROR))), report((), late="True")
    assert "Sin probar" in text_of(after, before)


def test_a_task_name_is_text_on_the_page():
    page = render.render_page(report((replace(EARLY, tasks=("<img src=x>",)),)), None)
    assert "<img" not in page
    assert "&lt;img src=x&gt;" in page


def test_a_fact_of_a_later_release_is_shown_as_its_code():
    assert wording.format_setting(Fact("new", {"seconds": 1}), SETTINGS) == "new"


def store(out, *reports):
    for number, each in enumerate(reports):
        (out / str(number)).mkdir()
        history.write_report(out / str(number), each)


def test_a_stored_diagnosis_reads_back_whole(tmp_path):
    stored = report((EARLY, GAP), kill(finding(Diagnosis.EARLY_ACK)))
    store(tmp_path, stored)
    assert history.read_report(tmp_path / "0") == stored


def test_the_earlier_diagnosis_is_the_proved_one_before_the_change(tmp_path):
    proved = report((EARLY,), kill(), time=1)
    other_file = replace(report((EARLY,), kill(), time=4), file="/other.toml")
    store(tmp_path, proved, report(time=2), report((), late="True", time=3), other_file)
    assert history.find_earlier_report(tmp_path, report((), kill(), late="True", time=5)) == proved


def test_unchanged_settings_are_compared_only_between_proofs(tmp_path):
    proved = report((EARLY,), kill())
    store(tmp_path, proved)
    assert history.find_earlier_report(tmp_path, report(time=2)) is None
    assert history.find_earlier_report(tmp_path, report((EARLY,), kill(), time=2)) == proved


@pytest.mark.parametrize(
    ("text", "why"), [("{", "legible"), ("[]", "legible"), (json.dumps({"version": 2}), "versión")]
)
def test_an_unreadable_diagnosis_is_skipped_unless_it_is_asked_for(tmp_path, text, why):
    (tmp_path / "0").mkdir()
    (tmp_path / "0" / history.DOCUMENT).write_text(text)
    assert history.find_earlier_report(tmp_path, report()) is None
    with pytest.raises(ConfigurationError, match=why):
        history.read_report(tmp_path / "0")


def interrupted(time=2.0):
    baseline = Proof(Trial.BASELINE, "nothing", counts={"accepted": 30})
    return replace(report((EARLY,), baseline, time=time), notes=(Fact("interrupted"),))


def test_an_interrupted_proof_does_not_ask_for_a_process_that_the_file_has():
    assert "[[process]]" not in text_of(interrupted())


@pytest.mark.parametrize("late", ["False", "True"])
def test_an_interrupted_proof_does_not_hide_a_finished_one(tmp_path, late):
    for name, stored in {"finished": report((EARLY,), kill()), "interrupted": interrupted()}.items():
        (tmp_path / name).mkdir()
        history.write_report(tmp_path / name, stored)
    assert history.find_earlier_report(tmp_path, report((), kill(), late=late, time=3.0)).time == 1.0


def test_of_two_risks_with_one_cause_a_finding_demonstrates_the_one_that_its_evidence_shows():
    risks = [Risk(Diagnosis.HELD, Diagnosis.HELD.remedy, Fact(code)) for code in ("held", "never_restored")]
    stranded = to_document(Finding(Diagnosis.HELD, "under_way", 1, Diagnosis.HELD.remedy, evidence=(Fact("no_sweep"),)))
    verdicts = judge_risks(report(tuple(risks), kill(stranded)))
    assert [verdict.risk for verdict in verdicts if verdict.state is RiskState.DEMONSTRATED] == risks[1:]


OPEN = Risk(
    Diagnosis.PUBLISHED_BEFORE_COMMIT,
    Remedy.PUBLISH_ON_COMMIT,
    Fact.of("open_transaction", task="work", where="views.py:9", table="shop_order", written="views.py:8"),
    ("work",),
    rating=Rating(Occasion.NO_FAULT, Damage.EARLY_PUBLICATION),
)


@pytest.mark.parametrize("proofs", [(), (kill(),), (Proof(Trial.BASELINE, "nothing", counts={"accepted": 1}),)])
def test_an_observed_risk_counts_whatever_the_faults_showed(proofs):
    diagnosis = report((OPEN,), *proofs)
    text = text_of(diagnosis)
    assert choose_exit_code(diagnosis) is Exit.NOT_MET
    assert all(part in text for part in ("Observado", "views.py:9", "delay_on_commit", "outbox"))
    assert "Prueba:" not in text
    assert ("1 riesgo, 1 demostrado" in text) is bool(proofs)


def test_an_observed_risk_decides_among_the_candidates_of_a_finding():
    suspected = finding(Diagnosis.UNDECIDED, candidates=(Diagnosis.PUBLISHED_BEFORE_COMMIT, Diagnosis.TASK_ERROR))
    diagnosis = report((OPEN,), kill(suspected))
    assert [(verdict.risk, verdict.state) for verdict in judge_risks(diagnosis)] == [(OPEN, RiskState.DEMONSTRATED)]
    assert "delay_on_commit" in text_of(diagnosis)


def test_a_request_that_a_retry_saved_is_no_harm_of_a_fault():
    saved = finding(Diagnosis.UNDECIDED) | {"outcome": "retried"}
    assert choose_exit_code(report((), kill(saved))) is Exit.MET


LONG_ETA = Risk(Diagnosis.HELD, Diagnosis.HELD.remedy, Fact.of("held", timeout=3_600), is_tradeoff=True)
PATCH = Patch((Snippet(Fact("in_app"), ("app.conf.task_acks_late = True",)),), prices=(Fact.of("held", timeout=300),))
PATCHED = replace(report((EARLY, LONG_ETA, GAP), kill(finding(Diagnosis.EARLY_ACK))), patch=PATCH)


def test_a_narrow_terminal_breaks_no_word_and_ends_with_the_answer_and_the_next_step():
    text = render.render_text(PATCHED, None, width=80)
    assert max(map(len, text.splitlines())) <= 80
    assert set(text.split()) <= set(text_of(PATCHED).split())
    parts = ("Límites de estos", "app: 1 riesgo", "Qué puede salir mal", "task_acks_late = True", "Siguiente paso")
    assert sorted(parts, key=text.index) == list(parts)


def test_a_limit_that_the_text_to_paste_changes_is_given_once_with_its_new_value():
    text = text_of(PATCHED)
    assert (text.count("5 min"), "1 h" in text) == (1, False)


def test_the_page_opens_with_what_can_go_wrong_and_the_text_to_paste():
    opening = render.render_page(PATCHED, None).partition("<main>")[2].partition('class="card')[0]
    assert all(part in opening for part in (Diagnosis.EARLY_ACK.title, "task_acks_late = True", "Siguiente paso"))


def run_report(*words):
    result = CliRunner().invoke(report_cli.command, list(map(str, words)), standalone_mode=False)
    return result.exception or result.return_value, result.stdout


@pytest.mark.parametrize("form", render.FORMATS)
def test_report_renders_a_diagnosis_with_its_exit_code(tmp_path, form):
    before, after = report(), report((), late="True", time=2.0)
    store(tmp_path, before, after)
    expected = (Exit.NOT_MET, render.FORMATS[form](before, None))  # never compared with a later one
    assert run_report(tmp_path / "0", "--format", form) == expected
    (tmp_path / "0" / history.PAGE).touch()
    assert run_report(tmp_path / "0" / history.PAGE, "--format", form) == expected
    assert run_report("--runs", tmp_path, "--format", form) == (Exit.MET, render.FORMATS[form](after, before))


def test_report_prefers_the_latest_run_unless_it_is_asked_for_a_diagnosis(tmp_path):
    assert "ningún diagnóstico" in str(run_report("--runs", tmp_path, "--diagnosis")[0])
    store(tmp_path, interrupted())
    (tmp_path / "latest").write_text("gone")
    assert "gone" in str(run_report("--runs", tmp_path)[0])
    assert run_report("--runs", tmp_path, "--diagnosis", "--out", tmp_path / "out.md") == (Exit.INTERRUPTED, "")
    assert (tmp_path / "out.md").read_text().count("1 riesgo, 0 demostrados") == 1


@pytest.mark.parametrize("options", [("--format", "csv"), ("--require", "lost==0")])
def test_report_refuses_the_options_of_a_load_run_for_a_diagnosis(tmp_path, options):
    store(tmp_path, report())
    assert isinstance(run_report(tmp_path / "0", *options)[0], click.UsageError)


def test_a_narrow_terminal_names_only_the_task_that_a_repeat_harmed():
    cause = Diagnosis.NOT_IDEMPOTENT
    risk = Risk(cause, cause.remedy, Fact("must_be_idempotent"), ("charge", "tell"), is_tradeoff=True)
    twice = Fact.of("effect_repeated", where="store.py:84", kind="file", target="mails.txt", n=2, expected=1)
    harm = to_document(Finding(cause, "effect_twice", 1, cause.remedy, "tell", evidence=(twice,)))
    diagnosis = report((risk,), kill(harm))
    assert "Tareas expuestas: `tell`\n" in render.render_text(diagnosis, None, width=80)


@pytest.mark.parametrize(("more", "is_only_omission"), [((), True), ((Fact("no_worker"),), False)])
def test_a_proof_of_one_task_advises_the_whole_proof(more, is_only_omission):
    partial = replace(report((), kill()), notes=(Fact.of("not_crashed", tasks="`web`"), *more))
    assert ("sin `--task`" in text_of(partial)) == is_only_omission


def test_a_task_whose_faults_were_all_impossible_is_not_blamed_on_the_task_option():
    whole = replace(report((), kill()), notes=(Fact.of("not_crashed", tasks="`web`"),), unreached_points=())
    assert "`--task`" not in text_of(whole)


@pytest.mark.parametrize("proofs", [(), (Proof(Trial.BASELINE, "nothing", error="not ready"),)])
def test_a_proof_of_a_stopped_application_is_never_the_earlier_report(tmp_path, proofs):
    (tmp_path / "a").mkdir()
    history.write_report(tmp_path / "a", replace(report((), *proofs), is_proved=True))
    assert history.find_earlier_report(tmp_path, report((), kill(), late="True", time=2)) is None


def test_a_load_that_was_mostly_refused_says_so():
    assert "rechazadas: 72" in format_proof(replace(kill(accepted=3), refused=72))
