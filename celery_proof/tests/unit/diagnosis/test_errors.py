"""Injected errors in a report: their findings, their notes, and the tables that accept them."""

import random
import xml.etree.ElementTree as ET
from dataclasses import replace

import pytest

from celery_accounting.faults import Fault
from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import RiskState, choose_exit_code, judge_risks
from celery_proof.diagnosis.ranking import list_places, rank_findings
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.error_text import tabulate_changed_errors
from celery_proof.diagnosis.report.junit_cases import render_junit
from celery_proof.diagnosis.report.risk_text import NOTES
from celery_proof.diagnosis.unmatched import check_effect_names
from celery_proof.proof.estimate import describe_plan
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.harm import describe_differences
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.model.row import CrashOutcome, CrashRow, ErrorOutcome, ErrorResult
from celery_proof.proof.wording import format_outcome, format_point
from celery_proof.tests.support.trials import call, make_trial
from celery_proof.tests.unit.diagnosis.test_acceptance import (
    CHARGE,
    MAIL,
    PING,
    SQL,
    accept,
    harm,
    judged,
    list_printed_tables,
    read_tables,
)
from celery_proof.tests.unit.diagnosis.test_ranking import NAMES, SUMMARY, crash, list_targets, paste, write_body
from celery_proof.tests.unit.diagnosis.test_reports import EARLY, text_of
from comun.errors import ConfigurationError
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import to_document
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.exits import Exit
from experimento.system.reading import read_system

BODY = write_body("work", CHARGE, SQL, MAIL, PING, SUMMARY)
CAUSES = {
    ErrorOutcome.REPEATED: Diagnosis.RETRY_REPEATS,
    ErrorOutcome.SWALLOWED: Diagnosis.ERROR_SWALLOWED,
    ErrorOutcome.STUCK: Diagnosis.STUCK_AFTER_ERROR,
    ErrorOutcome.HALF_DONE: Diagnosis.ERROR_HALF_DONE,
}
HARMLESS = {ErrorOutcome.RECOVERED: CrashOutcome.ONCE, ErrorOutcome.UNDECIDED: CrashOutcome.UNKNOWN}


def fail(position, outcome, *, body=BODY, fault=Fault.REFUSED, is_permanent=False, repeated=(), missing=(), **result):
    """Return the row of an error in the effect at a position of the body."""
    row = crash(body, position, repeated=repeated, missing=missing)
    trial = Trial.WEB_ERROR if row.point.task == "web" else Trial.TASK_ERROR
    point = replace(row.point, trial=trial, fault=fault, is_permanent=is_permanent)
    row = replace(row, point=point, error=ErrorResult(outcome, **result))
    if outcome not in CAUSES:
        return replace(row, outcome=HARMLESS.get(outcome, CrashOutcome.NOTED), diagnoses=())
    damage = CrashOutcome.EFFECT_TWICE if repeated else CrashOutcome.LOST
    return replace(row, outcome=damage, diagnoses=(harm(damage.value, point.task, CAUSES[outcome]),))


def rate(row, rating):
    """Return a row of one harm and one effect, with what that harm takes and leaves."""
    keys = {"harmed_task": row.point.task, "effects": [0], "takes": rating[0], "leaves": rating[1]}
    return replace(row, diagnoses=(row.diagnoses[0] | keys,))


def judge_errors(rows, *tables, **more):
    is_alone = all(row.point.fault or row.point == BASELINE for row in rows)
    return judged(rows, *tables, with_errors=True, is_errors_only=is_alone, request_effects=tuple(BODY), **more)


def flatten(diagnosis, before=None):
    return " ".join(render.render_text(diagnosis, before, width=80).replace("│", " ").split())


RETRIED_CHARGE = fail(1, ErrorOutcome.REPEATED, repeated=BODY[:1], skipped_wait=180)
CRASHED_CHARGE = crash(BODY, 1, repeated=BODY[:1])
RECOVERED = fail(1, ErrorOutcome.RECOVERED)
BREAKING = judge_trial(*make_trial([call("mail", "")], [call("mail", "")], Trial.TASK_ERROR, later_failure="500"))
ERROR_TABLE = replace(accept(CHARGE), errors=(SQL,))


@pytest.mark.parametrize(
    ("row", "text"),
    [
        (RETRIED_CHARGE, "rechazo una vez: efecto doble (espera de 3 min omitida): llamada POST bank.test/charges dos"),
        (
            fail(1, ErrorOutcome.REPEATED, repeated=BODY[:1], missing=BODY[1:], failure="OSError: a long text"),
            "efecto doble (OSError): llamada POST bank.test/charges dos veces",
        ),
        (fail(4, ErrorOutcome.RECOVERED), "work.py:5 · disco lleno una vez: sin daño"),
        (fail(2, ErrorOutcome.FAILED, missing=BODY[2:3], failure="OSError"), "correo; nada lo reintenta (OSError)"),
        (fail(2, ErrorOutcome.FAILED, fault=Fault.ANSWER_LOST), "aunque todos sus efectos ocurrieron"),
        (fail(0, ErrorOutcome.ENDLESS, is_permanent=True, attempts=25), "siempre: nota: sigue reintentando tras 25"),
    ],
)
def test_a_progress_line_names_the_fault_and_what_followed(row, text):
    assert text in " ".join(f"{format_point(row.point)}: {format_outcome(row)}".split())


def test_the_errors_that_repeat_one_charge_are_one_finding_that_names_both_lines():
    rows = [
        fail(place, ErrorOutcome.REPEATED, fault=fault, repeated=BODY[:1])
        for place in (1, 2)
        for fault in list(Fault)[:3]
    ]
    diagnosis = judge_errors(rows)
    assert list_targets(diagnosis) == [[CHARGE]]
    assert list_places(diagnosis) == ["work.py:1", "work.py:2", "work.py:3"]
    assert "si falla: correo, work.py:3" in text_of(diagnosis)
    assert "bank.test/charges dos veces, work.py:1" in text_of(diagnosis)


def test_each_effect_that_one_retry_repeats_keeps_its_own_remedy():
    row = fail(3, ErrorOutcome.REPEATED, repeated=[BODY[0], BODY[2]])
    remedies = [Remedy("keep_key"), Remedy("task_per_effect")]
    documents = []
    for effect, remedy in zip(row.effects, remedies, strict=True):
        fact = Fact.of("effect_repeated", kind=effect.kind.value, target=effect.target)
        documents.append(to_document(replace(row.findings[0], remedy=remedy, evidence=(fact,))))
    findings = rank_findings(judge_errors([replace(row, diagnoses=tuple(documents))]))
    assert [part.finding.remedy for finding in findings for part in finding.harms] == remedies


def test_a_task_that_was_published_twice_is_not_said_to_retry():
    view = write_body("web", "publish work")
    publication = fail(0, ErrorOutcome.RECOVERED, body=view, fault=Fault.ANSWER_LOST).point
    text = flatten(judge_errors([replace(RETRIED_CHARGE, point=publication)]))
    assert "Celery la publica de nuevo" in text
    assert "Sigue un reintento" not in text
    assert 'errors = ["publish"]' in text


def test_each_swallowed_line_is_a_finding_and_a_stuck_task_is_one():
    swallowed = [fail(place, ErrorOutcome.SWALLOWED, missing=[BODY[place]]) for place in (2, 3)]
    assert list_targets(judge_errors(swallowed)) == [[PING], [MAIL]]
    in_one_block = [fail(place, ErrorOutcome.SWALLOWED, missing=BODY[place:4]) for place in (2, 3)]
    assert list_targets(judge_errors(in_one_block)) == [[MAIL, PING]]
    stuck = judge_errors([fail(place, ErrorOutcome.STUCK, missing=BODY[place:], left=(BODY[1],)) for place in (2, 3)])
    assert len(rank_findings(stuck)) == 1
    assert "queda: escritura en shop_order, work.py:2" in text_of(stuck)


def test_a_repeated_charge_comes_first_and_a_crash_last():
    rows = [crash(BODY, 4, missing=BODY[4:]), fail(3, ErrorOutcome.SWALLOWED, missing=[BODY[3]]), RETRIED_CHARGE]
    ratings = [("long_crash", "loss"), ("outside_call", "loss"), ("outside_call", "payment")]
    diagnosis = judge_errors(list(map(rate, rows, ratings, strict=False)))
    assert list_targets(diagnosis) == [[CHARGE], [PING], [SUMMARY]]
    assert "1 caída en 1 tarea; 2 errores en 1 tarea" in flatten(diagnosis)
    assert "1 caída (perdida: 1)" in flatten(diagnosis)


def test_notes_fail_nothing_and_name_each_line_once():
    rows = [
        fail(2, ErrorOutcome.GAVE_UP, fault=fault, is_permanent=True, attempts=4, missing=BODY[2:])
        for fault in list(Fault)[:3]
    ]
    diagnosis = judge_errors(rows, hanging_calls=(BODY[0],))
    suite = ET.fromstring(render_junit(diagnosis))  # noqa: S314
    assert choose_exit_code(diagnosis) is Exit.MET
    assert suite.get("failures") == suite.get("skipped") == "0"
    assert "se rinde tras 4 intentos" in "".join(suite.itertext())
    assert "3 errores solo dieron lugar a notas" in flatten(diagnosis)
    assert "no causaron daño" not in flatten(diagnosis)
    assert "reintentos correo, work.py:3: se rinde tras 4 intentos · Nota · una llamada puede" in flatten(diagnosis)


def test_an_undecided_error_is_missing_evidence_with_its_reason():
    diagnosis = judge_errors([replace(fail(0, ErrorOutcome.UNDECIDED), why="it never ended")])
    assert choose_exit_code(diagnosis) is Exit.INCONCLUSIVE
    assert "rechazo una vez: it never ended" in flatten(diagnosis)


def test_errors_alone_leave_the_risks_of_the_settings_predicted():
    assert [verdict.state for verdict in judge_risks(judge_errors([RECOVERED], risks=(EARLY,)))] == [
        RiskState.PREDICTED
    ]


def assert_names_no_crash(diagnosis):
    page = render.render_page(diagnosis, None)
    for text in (flatten(diagnosis), text_of(diagnosis), page, render_junit(diagnosis)):
        assert "caída" not in text.lower().replace("no se probaron: caídas", "")
        assert "matado" not in text


@pytest.mark.parametrize("code", sorted(NOTES.keys() - {"unexplained_wait"}))
def test_the_notes_of_errors_alone_speak_of_no_crash(code):
    fields = ["tasks", "why", "node", "name", "faults", "settings", "where", "effect"]
    note = Fact.of(code, **dict.fromkeys(fields, "a"))
    assert_names_no_crash(judge_errors([RETRIED_CHARGE], notes=(note,), unexamined=(Fact("no_web"),)))


def test_the_rows_of_errors_alone_speak_of_no_crash():
    failure = harm("failed", "work", Diagnosis.TASK_ERROR)
    repeat = replace(RETRIED_CHARGE.findings[0], evidence=tuple(describe_differences(RETRIED_CHARGE.effects)))
    for row in (
        CrashRow(BASELINE, CrashOutcome.UNKNOWN, why="it never ended"),
        CrashRow(BASELINE, CrashOutcome.FAILED, diagnoses=(failure,), uncrashed_requests=3),
        replace(RETRIED_CHARGE, diagnoses=(to_document(repeat),)),
        replace(RECOVERED, needed_later_request=True),
        BREAKING,
    ):
        assert_names_no_crash(judge_errors([row]))
    unexplained = fail(1, ErrorOutcome.REPEATED, repeated=BODY[:1], missing=BODY[1:])
    assert_names_no_crash(judge_errors([unexplained], ERROR_TABLE))


def test_an_error_that_breaks_later_requests_is_not_called_harmless():
    text = flatten(judge_errors([BREAKING]))
    assert "un error rompe las peticiones siguientes" in text
    assert "sin daño" not in text


@pytest.mark.parametrize("was_cured", [True, False])
def test_the_process_is_blamed_for_later_failures_only_if_a_restart_cured_them(was_cured):
    mails = [call("mail", "")]
    trial = make_trial(mails, mails, Trial.TASK_ERROR, later_failure="500", was_cured_by_restart=was_cured)
    text = flatten(judge_errors([judge_trial(*trial)]))
    assert ("la causa es el estado del proceso" in text) is was_cured
    assert ("Haga rollback de la sesión" in text) is was_cured
    assert ("Repare los datos" in text) is not was_cured


def test_the_forecast_counts_errors_and_crashes_apart():
    errors = "Errores: unos 2, en los efectos de work."
    crashes = describe_plan([CRASHED_CHARGE.point], 5)
    assert crashes.startswith("Caídas: 1, en los pasos de work.")
    assert describe_plan([RECOVERED.point] * 2, 5).startswith(f"{errors} Duración")
    assert describe_plan([RECOVERED.point, CRASHED_CHARGE.point, RECOVERED.point], 5) == f"{errors}\n{crashes}"


def test_a_repeat_and_a_loss_of_one_error_are_explained_and_accepted_apart(tmp_path):
    row = fail(1, ErrorOutcome.REPEATED, repeated=BODY[:1], missing=BODY[1:2])
    rows = [replace(row, diagnoses=(*row.diagnoses, harm("lost", "work", Diagnosis.ERROR_SWALLOWED)))]
    assert list_targets(judge_errors(rows)) == [[CHARGE], [SQL]]
    tables = list_printed_tables(judge_errors(rows))
    for table, remaining in zip(tables, (SQL, CHARGE), strict=True):
        diagnosis = judge_errors(rows, *paste(tmp_path, table))
        assert (choose_exit_code(diagnosis), list_targets(diagnosis)) == (Exit.NOT_MET, [[remaining]])
        assert "efecto doble + error silenciado" in text_of(diagnosis)
        assert ("informa de un éxito" in flatten(diagnosis)) is (remaining == SQL)
        assert ("Sigue un reintento" in flatten(diagnosis)) is (remaining == CHARGE)
    assert choose_exit_code(judge_errors(rows, *paste(tmp_path, "\n".join(tables)))) is Exit.MET


@pytest.mark.parametrize(
    ("row", "table", "code"),
    [
        (RETRIED_CHARGE, ERROR_TABLE, Exit.MET),
        (RETRIED_CHARGE, replace(ERROR_TABLE, errors=("*",)), Exit.MET),
        (RETRIED_CHARGE, replace(ERROR_TABLE, errors=("mail",)), Exit.NOT_MET),
        (RETRIED_CHARGE, accept(CHARGE), Exit.NOT_MET),
        (RETRIED_CHARGE, replace(accept(CHARGE), before=("*",)), Exit.NOT_MET),
        (CRASHED_CHARGE, replace(ERROR_TABLE, errors=("*",)), Exit.NOT_MET),
        # Beside an accepted repeat, only giving up explains a missing effect.
        (fail(1, ErrorOutcome.REPEATED, repeated=BODY[:1], missing=BODY[1:], failure="Error"), ERROR_TABLE, Exit.MET),
        (fail(1, ErrorOutcome.REPEATED, repeated=BODY[:1], missing=BODY[1:]), ERROR_TABLE, Exit.INCONCLUSIVE),
    ],
)
def test_a_table_covers_either_errors_or_crashes(row, table, code):
    assert choose_exit_code(judge_errors([row], table)) is code


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ('faults = ["refused"]', "necesita «errors»"),
        ('errors = ["*"]\nfaults = ["503"]', "unavailable"),
        ('errors = ["*"]\nfaults = []', "unavailable"),  # it would cover every error
    ],
)
def test_a_table_with_wrong_faults_is_refused(tmp_path, keys, message):
    with pytest.raises(ConfigurationError, match=message):
        read_tables(tmp_path, f'[[accept]]\ntask = "a"\noutcome = "lost"\nreason = "b"\n{keys}')


def test_a_table_for_both_errors_and_crashes_is_refused(tmp_path):
    with pytest.raises(ConfigurationError, match="una tabla para cada uno"):
        read_tables(tmp_path, '[[accept]]\ntask = "a"\noutcome = "lost"\nreason = "b"\nbefore = ["*"]\nerrors = ["*"]')


@pytest.mark.parametrize("seed", range(20))
def test_each_printed_table_covers_its_finding_and_no_other(tmp_path, seed):
    choices = random.Random(seed)
    body = write_body("work", *choices.choices(NAMES, k=5))
    rows = [crash(body, 2, repeated=body[:2])]
    for place in range(1, 5):
        outcome = choices.choice(list(CAUSES))
        effects = {"repeated": body[:place]} if outcome is ErrorOutcome.REPEATED else {"missing": body[place:]}
        rows.append(fail(place, outcome, body=body, **effects))
    targets = list_targets(judge_errors(rows))
    tables = list_printed_tables(judge_errors(rows))
    assert len(tables) == len(targets)
    for number, table in enumerate(tables):
        assert list_targets(judge_errors(rows, *paste(tmp_path, table))) == targets[:number] + targets[number + 1 :]
    assert choose_exit_code(judge_errors(rows, *paste(tmp_path, "\n".join(tables)))) is Exit.MET


@pytest.mark.parametrize(
    ("row", "table", "is_unused", "nearest"),
    [
        (RECOVERED, accept(CHARGE), False, []),
        (CRASHED_CHARGE, ERROR_TABLE, False, []),
        (RECOVERED, ERROR_TABLE, True, [None]),
        (CRASHED_CHARGE, replace(ERROR_TABLE, errors=("sql shop_oder",)), False, [SQL]),
        (RETRIED_CHARGE, replace(ERROR_TABLE, errors=("sql shop_oder",)), True, [f"work, effect_twice, {SQL}"]),
    ],
)
def test_a_table_of_the_untried_kind_is_reported_only_if_misspelt(tmp_path, row, table, is_unused, nearest):
    read_tables(tmp_path, "")
    system = read_system(tmp_path / "experiment.toml", {}.get)
    diagnosis = judge_errors([row], table)
    facts = check_effect_names(system, diagnosis, {(effect.kind, effect.target) for effect in BODY})
    assert [fact.values.get("nearest") for fact in facts] == nearest
    assert ("ya sobra" in flatten(diagnosis)) is is_unused


@pytest.mark.parametrize(
    ("earlier", "later", "state"),
    [
        (RETRIED_CHARGE, RECOVERED, "No visto"),
        (RETRIED_CHARGE, CRASHED_CHARGE, "Sin probar"),
        (RETRIED_CHARGE, fail(0, ErrorOutcome.RECOVERED, body=write_body("other", SQL)), "Sin probar"),
        (CRASHED_CHARGE, RECOVERED, "Sin probar"),
    ],
)
def test_what_was_not_tried_again_is_not_called_fixed(earlier, later, state):
    text = flatten(judge_errors([later]), judge_errors([earlier]))
    assert f"{earlier.findings[0].diagnosis.title} Demostrado {state}" in text


def test_stored_errors_are_compared_with_the_last_errors_rather_than_with_newer_crashes(tmp_path):
    errors = judge_errors([RETRIED_CHARGE], time=1.0, hanging_calls=(BODY[0],))
    for name, diagnosis in {"errors": errors, "crashes": judged([CRASHED_CHARGE], time=2.0)}.items():
        (tmp_path / name).mkdir()
        history.write_report(tmp_path / name, diagnosis)
    earlier = history.find_earlier_report(tmp_path, judge_errors([RECOVERED], time=3.0))
    assert render.render_page(earlier, None) == render.render_page(errors, None)


def test_a_handler_that_fails_is_a_finding_of_its_own_that_leads_with_its_line():
    broken = fail(2, ErrorOutcome.HALF_DONE, missing=BODY[2:], failure="KeyError: 'a'", failed_handler="work.py:9")
    diagnosis = judge_errors([broken, fail(1, ErrorOutcome.HALF_DONE, missing=BODY[1:], rerun_at=1.0)])
    assert {finding.places[0] for finding in rank_findings(diagnosis)} == {"work.py:9", "work.py:2"}
    assert "lanza `KeyError: 'a'` en work.py:9" in flatten(diagnosis)
    assert "se ejecutaron otra vez" in flatten(diagnosis)


def test_an_error_is_compared_with_its_earlier_self_although_the_fix_moved_its_effect():
    stuck = fail(2, ErrorOutcome.STUCK, missing=BODY[2:])
    fixed = fail(0, ErrorOutcome.RECOVERED, body=write_body("work", MAIL, CHARGE, SQL))
    assert [row[-2:] for row in tabulate_changed_errors([stuck], [fixed]).rows] == [["atascada", "sin daño"]]
