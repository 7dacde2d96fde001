"""`[[accept]]` on constructed rows."""

import re
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis import history
from celery_proof.diagnosis.acceptance import apply_acceptances
from celery_proof.diagnosis.inspection import list_tables
from celery_proof.diagnosis.model import Acceptance, Risk, choose_exit_code
from celery_proof.diagnosis.planning import plan_patch
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.headline import format_headline
from celery_proof.diagnosis.report.junit_cases import render_junit
from celery_proof.diagnosis.risks import list_risks
from celery_proof.proof.model.points import BASELINE, CrashPoint, Deviation, EffectDifference
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.severity import Damage, Occasion, Rating
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.under_load import Proof
from celery_proof.tests.unit.diagnosis.test_patch import deployed, lines, risks
from celery_proof.tests.unit.diagnosis.test_reports import report, text_of
from celery_proof.tests.unit.diagnosis.test_risks import LATE
from comun.errors import ConfigurationError
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import Finding, to_document
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.exits import Exit
from experimento.journal.workers import TaskSettings
from experimento.system.reading import read_system

MAIL, SQL, DRIVER = "mail smtp:25", "sql shop_order", "driver psycopg2"
PING = "http POST stats.test/ping"
CHARGE = "http POST bank.test/charges"


def effect(text, deviation=Deviation.REPEATED, task="work"):
    kind, target = text.split(maxsplit=1)
    return EffectDifference(deviation, task, EffectKind(kind), target, "tasks.py:41", 2, 1)


def harm(outcome="effect_twice", task="work", cause=Diagnosis.NOT_IDEMPOTENT):
    return to_document(Finding(cause, outcome, 1, cause.remedy, task))


def row(*effects, findings=None, task="work", trial=Trial.WORKER_KILL, **more):
    findings = (harm(),) if findings is None else findings
    outcome = CrashOutcome(findings[0]["outcome"]) if findings else CrashOutcome.UNKNOWN
    point = CrashPoint(task, CrashStep.FINISHED, trial, process="worker")
    return CrashRow(point, outcome, "r1", diagnoses=findings, effects=effects, is_compared=bool(effects), **more)


def loss(*effects, outcome="lost", cause=Diagnosis.EARLY_ACK, **more):
    return row(*(effect(one, Deviation.MISSING) for one in effects), findings=(harm(outcome, cause=cause),), **more)


def accept(*effects, task="work", outcome="effect_twice"):
    return Acceptance(task, outcome, "better <twice> than never", effects)


def judged(rows, *tables, **more):
    crashes = (CrashRow(BASELINE, CrashOutcome.ONCE, "r0"), *rows)
    return apply_acceptances(replace(report(()), is_proved=True, crashes=crashes, acceptances=tables, **more))


def read_tables(tmp_path, text):
    (tmp_path / "experiment.toml").write_text(f'name = "a"\n[put]\nurl = "http://localhost/"\n{text}\n')
    return list_tables(read_system(tmp_path / "experiment.toml", {}.get))


def list_printed_tables(diagnosis):
    """Return the TOML that is printed for each finding."""
    return re.findall(r'(?ms)^\[\[accept]]\n.*?^reason = ""$(?!\n\n\[\[)', text_of(diagnosis))


LOST = accept(outcome="lost")
TWO_TASKS = row(effect(MAIL), effect(MAIL, task="next"), findings=(harm(), harm(task="next")))


@pytest.mark.parametrize(
    ("rows", "tables", "code"),
    [
        ([row(effect(MAIL))], [accept()], Exit.MET),
        ([row(effect(MAIL))], [accept("mail")], Exit.MET),
        ([row(effect(MAIL), effect(SQL))], [accept("mail"), accept(SQL)], Exit.MET),
        ([row()], [accept()], Exit.MET),
        # Another task, outcome, effect or target.
        ([row(effect(MAIL))], [accept(task="next")], Exit.NOT_MET),
        ([row(effect(MAIL))], [LOST], Exit.NOT_MET),
        ([row(effect(MAIL)), row(effect(SQL))], [accept()], Exit.NOT_MET),
        ([row(effect(MAIL), effect(SQL))], [accept("mail")], Exit.NOT_MET),
        ([row(effect(SQL))], [accept("sql shop_invoice")], Exit.NOT_MET),
        ([row()], [accept("mail")], Exit.NOT_MET),  # only a witness saw it
        # A kind stands for one line of a repeat, and for any number of missing writes.
        ([row(effect(PING))], [accept("http")], Exit.MET),
        ([row(effect(PING)), row(effect(CHARGE))], [accept("http")], Exit.NOT_MET),
        ([row(effect(PING), effect(CHARGE))], [accept("http")], Exit.NOT_MET),
        ([row(effect(PING), effect(CHARGE))], [accept("http", "http")], Exit.MET),
        ([row(effect(PING), effect(CHARGE))], [accept("http"), accept(CHARGE)], Exit.MET),
        ([row(effect(SQL), effect("sql audit"))], [accept("sql")], Exit.NOT_MET),
        ([row(effect(MAIL), effect("mail other:25"))], [accept("mail")], Exit.NOT_MET),
        ([loss(SQL, "sql audit")], [accept("sql", outcome="lost")], Exit.MET),
        # A second harm in the row.
        ([TWO_TASKS], [accept()], Exit.NOT_MET),
        ([TWO_TASKS], [accept(), accept(task="next")], Exit.MET),
        ([row(effect(MAIL), findings=(harm("failed"), harm()))], [accept()], Exit.NOT_MET),
        ([loss(outcome="failed", cause=Diagnosis.BREAKS_LATER_REQUESTS)], [accept(outcome="failed")], Exit.NOT_MET),
        # What is undecided stays so, in another row and behind the accepted outcome.
        ([row(effect(MAIL)), row(findings=())], [accept()], Exit.INCONCLUSIVE),
        ([row(effect(MAIL), effect(DRIVER, Deviation.UNSEEN))], [accept()], Exit.INCONCLUSIVE),
        ([row(effect(MAIL), effect(SQL, Deviation.UNEXPECTED))], [accept()], Exit.INCONCLUSIVE),
        ([row(effect(MAIL), others={"next": CrashOutcome.UNKNOWN})], [accept()], Exit.INCONCLUSIVE),
        # At most once: Celery records the loss of a pool process as a failure.
        ([loss(MAIL), loss(MAIL, outcome="failed", cause=Diagnosis.KILLED_CHILD)], [LOST], Exit.MET),
        ([loss(MAIL, outcome="failed", cause=Diagnosis.NOT_IDEMPOTENT)], [LOST], Exit.NOT_MET),
        ([row(effect(DRIVER, Deviation.UNSEEN), findings=(harm("lost"),))], [LOST], Exit.MET),
        # A loss belongs to the crashed task, with what its descendants would have done.
        ([loss(MAIL, task="web")], [accept("mail", task="web", outcome="lost")], Exit.MET),
        ([loss(MAIL, task="web")], [LOST], Exit.NOT_MET),
        ([loss(MAIL, SQL, task="web")], [accept("mail", task="web", outcome="lost")], Exit.NOT_MET),
        ([loss(MAIL, task="web", others={"work": CrashOutcome.LOST})], [LOST], Exit.MET),
        ([row(task="", trial=Trial.BASELINE)], [accept()], Exit.NOT_MET),
    ],
)
def test_only_the_named_outcome_stops_failing(rows, tables, code):
    diagnosis = judged(rows, *tables)
    suite = ET.fromstring(render_junit(diagnosis))  # noqa: S314
    assert choose_exit_code(diagnosis) is code
    assert (suite.get("failures") != "0") is (code is Exit.NOT_MET)
    assert (suite.get("failures") == suite.get("skipped") == "0") is (code is Exit.MET)


def test_accepting_a_second_mail_does_not_accept_its_other_content():
    findings = (harm(), harm("incomplete", cause=Diagnosis.OTHER_CONTENT))
    diagnosis = judged([row(effect(MAIL), effect(MAIL, Deviation.ALTERED), findings=findings)], accept("mail"))
    assert choose_exit_code(diagnosis) is Exit.INCONCLUSIVE
    assert [finding.diagnosis for finding in diagnosis.crashes[-1].findings] == [Diagnosis.OTHER_CONTENT]


def test_a_kill_under_load_is_accepted_too_but_not_a_risk_of_the_settings():
    proof = Proof(Trial.WORKER_KILL, "kill", counts={"accepted": 9, "duplicated": 1}, diagnoses=(harm(),))
    assert choose_exit_code(judged([], accept(), proofs=(proof,))) is Exit.MET
    risk = Risk(Diagnosis.BROKER_RESTART, Diagnosis.BROKER_RESTART.remedy, Fact("no_persistence"))
    diagnosis = judged([loss(cause=Diagnosis.BROKER_RESTART)], LOST, risks=(risk,))
    assert format_headline(diagnosis) == "1 riesgo, 1 demostrado"


def test_an_accepted_row_stays_in_every_report_with_its_reason(tmp_path):
    before, after = judged([row(effect(MAIL))]), judged([row(effect(MAIL))], accept())
    history.write_report(tmp_path, after)
    assert history.read_report(tmp_path) == after
    text = text_of(after, before)
    assert "app: Ningún riesgo, salvo 1 resultado aceptado" in text
    assert all(part in text for part in ("efecto doble: 1", "se acepta: better <twice> than never", "  Aceptado"))
    assert "se acepta: better &lt;twice&gt;" in render.render_page(after, before)
    assert "se acepta: better &lt;twice&gt;" in render_junit(after)
    assert "[[accept]]" not in text


@pytest.mark.parametrize("written", [(), (accept(),), (accept("mail"),)])
def test_the_printed_tables_cover_the_harm_once_they_have_a_reason(tmp_path, written):
    rows = [row(effect(MAIL)), TWO_TASKS, row(effect('file ${out}/"*".pdf')), row()]
    diagnosis = judged(rows, *written)
    pasted = "\n".join(list_printed_tables(diagnosis))
    assert text_of(diagnosis).count('task = "next"') == 1
    with pytest.raises(ConfigurationError, match=r"reason.*en blanco"):
        read_tables(tmp_path, pasted)
    tables = read_tables(tmp_path, pasted.replace('reason = ""', 'reason = "rare"'))
    assert choose_exit_code(judged(rows, *written, *tables)) is Exit.MET


def risk_of(cause, code, *tasks, **more):
    return Risk(cause, cause.remedy, Fact(code), tasks, **more)


def list_offered_tables(rows, **more):
    """Return the tables for all findings, and then for the doubts that those uncover."""
    tables = []
    for _round in range(2):
        findings = rank_findings(judged(rows, *tables, **more))
        tables += [replace(offer, risks=()) for finding in findings for offer in finding.offers]
    return tables


EARLY_ACK = risk_of(Diagnosis.EARLY_ACK, "early_ack", "work")
EARLY_PUBLICATION = risk_of(Diagnosis.PUBLISHED_BEFORE_COMMIT, "open_transaction", "work")
DELAY = harm("under_way", cause=Diagnosis("held_until_visibility_timeout"))
UNCRASHED = {"outcome": "failed", "task": "", "trial": Trial.BASELINE}


@pytest.mark.parametrize(
    ("rows", "more", "code"),
    [
        ([loss(MAIL)], {"risks": (EARLY_ACK,)}, Exit.MET),
        ([loss(MAIL, cause=Diagnosis.GRACE_EXCEEDED, trial=Trial.DEPLOY)], {}, Exit.MET),
        ([loss(MAIL, cause=Diagnosis.UNDECIDED)], {}, Exit.MET),
        ([replace(row(), outcome=CrashOutcome.HELD, diagnoses=(DELAY,))], {}, Exit.MET),
        (
            [],
            {"proofs": (Proof(Trial.WORKER_KILL, "kill", counts={"accepted": 9, "pending": 1}, diagnoses=(DELAY,)),)},
            Exit.MET,
        ),
        ([row(effect(MAIL), effect(DRIVER, Deviation.UNSEEN))], {}, Exit.MET),
        # A trial without a result, and a request that fails by itself.
        ([row(findings=(), why="it never ended")], {}, Exit.INCONCLUSIVE),
        ([row(effect(MAIL), others={"next": CrashOutcome.UNKNOWN})], {}, Exit.INCONCLUSIVE),
        ([loss(cause=Diagnosis.TASK_ERROR, **UNCRASHED)], {}, Exit.NOT_MET),
        ([loss(outcome="failed", cause=Diagnosis.BREAKS_LATER_REQUESTS)], {}, Exit.NOT_MET),
    ],
)
def test_the_offered_tables_cover_every_result_of_a_fault_or_a_setting(rows, more, code):
    assert choose_exit_code(judged(rows, **more)) is not Exit.MET
    assert choose_exit_code(judged(rows, *list_offered_tables(rows, **more), **more)) is code


@pytest.mark.parametrize(
    ("accepted", "later", "rows", "code"),
    [
        # Its race may be lost only in a later proof.
        (EARLY_PUBLICATION, EARLY_PUBLICATION, [loss(MAIL, cause=EARLY_PUBLICATION.diagnosis, **UNCRASHED)], Exit.MET),
        (EARLY_ACK, EARLY_ACK, [loss(MAIL, cause=Diagnosis.HALF_DONE)], Exit.NOT_MET),
        (EARLY_ACK, replace(EARLY_ACK, tasks=("work", "next")), [], Exit.NOT_MET),
        (replace(EARLY_ACK, rating=Rating(Occasion.BRIEF_CRASH, Damage.LOSS)), EARLY_ACK, [], Exit.NOT_MET),
        (
            risk_of(Diagnosis.BROKER_RESTART, "unconfirmed"),
            risk_of(Diagnosis.BROKER_RESTART, "transient"),
            [],
            Exit.NOT_MET,
        ),
    ],
)
def test_a_table_for_a_risk_covers_only_that_risk_and_its_harm(accepted, later, rows, code):
    tables = list_offered_tables([], risks=(accepted,))
    assert choose_exit_code(judged([], *tables, risks=(accepted,))) is Exit.MET
    assert choose_exit_code(judged(rows, *tables, risks=(later,))) is code


def test_neither_form_of_table_covers_the_harm_of_the_other():
    assert choose_exit_code(judged([row(effect(MAIL))], Acceptance(risk="not_idempotent"))) is Exit.NOT_MET
    tables = list_offered_tables([loss(MAIL, cause=Diagnosis.HALF_DONE)])
    assert choose_exit_code(judged([loss(MAIL)], *tables)) is Exit.NOT_MET


def test_a_table_that_was_not_needed_is_remarked_on_only_after_a_whole_proof():
    rows = [replace(row(findings=()), outcome=CrashOutcome.ONCE)]
    whole = judged(rows, accept(), replace(accept(task="wrok"), is_known=False))
    assert (choose_exit_code(whole), text_of(whole).count("ya sobra")) == (Exit.MET, 1)
    assert "Ningún trabajador tiene esa tarea" in text_of(whole)
    assert "ya sobra" not in text_of(judged(rows, accept(), notes=(Fact("interrupted"),)))


@pytest.mark.parametrize(
    ("keys", "why"),
    [
        ('outcome = "twice"\nreason = "r"', "effect_twice"),
        ('outcome = "lost"', "reason"),
        ('outcome = "lost"\nreason = " "', "en blanco"),
        ('outcome = "lost"\nreason = "r"\neffects = ["email"]', "sql, mail, http"),
        ('outcome = "lost"\nreason = "r"\neffects = ["mail shop/tasks.py:41"]', "nunca una línea"),
        ('outcome = "lost"\nreason = "r"\nbefore = ["shop/tasks.py:41"]', "nunca una línea"),
        ('outcome = "lost"\nreason = "r"\neffect = ["mail"]', "effects"),
        ('reason = "r"', "«outcome» o «kind»"),
        ('kind = "stuk"\nreason = "r"', "stuck"),
        ('kind = "stuck"\nseverity = "medium"\nreason = "r"', "high"),
        ('kind = "stuck"\ntasks = ["next"]\nreason = "r"', "necesita «risk»"),
        ('risk = "early_acks"\nreason = "r"', "«early_ack»"),
        ('risk = "early_ack"\ntasks = []\nreason = "r"', "vacía"),
        ('risk = "early_ack"\neffects = ["mail"]\nreason = "r"', "no admite «effects»"),
    ],
)
def test_a_wrong_table_is_refused(tmp_path, keys, why):
    with pytest.raises(ConfigurationError, match=why):
        read_tables(tmp_path, f'[[accept]]\ntask = "work"\n{keys}')


def accepting(deployment, outcome="lost"):
    return deployment._replace(expected=replace(deployment.expected, accepted=[("work", outcome)]))


def test_a_task_that_runs_at_most_once_has_no_risk_and_no_patch():
    early = deployed(TaskSettings())
    assert (risks(accepting(early)), lines(accepting(early))) == ([], [])
    assert risks(accepting(early, "failed")) == ["early_ack"]
    assert plan_patch(accepting(early, "failed")).remaining == ()
    assert risks(accepting(early, "effect_twice")) == risks(early) == ["early_ack", "not_requeued"]


@pytest.mark.parametrize(
    ("settings", "option"),
    [(TaskSettings(), "acks_late"), (replace(LATE, reject_on_worker_lost=False), "reject_on_worker_lost")],
)
def test_the_patch_for_other_tasks_keeps_that_choice(settings, option):
    deployment = accepting(deployed(settings, defaults=settings, tasks={"work": settings, "next": settings}))
    assert {risk.tasks for risk in list_risks(deployment) if not risk.is_tradeoff} == {("next",)}
    assert f"task_{option} = True" in lines(deployment)
    assert f'task_annotations = {{"work": {{"{option}": False}}}}' in lines(deployment)


@pytest.mark.parametrize(("effects", "code"), [((), 1), (("mail",), 1), (("mail", "mail"), 0)])
def test_an_accepted_mail_does_not_cover_a_second_line_that_mails_twice(effects, code):
    rows = (row(effect(MAIL)), row(replace(effect(MAIL), where="tasks.py:50")))
    table = Acceptance("work", "effect_twice", "Better twice", effects)
    judged = apply_acceptances(replace(report(), risks=(), is_proved=True, crashes=rows, acceptances=(table,)))
    assert choose_exit_code(judged) == code
    assert [finding.offers[0].effects for finding in rank_findings(judged)] == [("mail", "mail")] * code
