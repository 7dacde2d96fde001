"""Which crashes a request gets, and how their rows decide the exit code and read in a report."""

import re
from dataclasses import replace
from itertools import count

import pytest

from celery_accounting.effects.record import Effect, EffectKind, Operation
from celery_accounting.event import Event
from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import DiagnosisReport, choose_exit_code
from celery_proof.diagnosis.report import crash_table, render
from celery_proof.diagnosis.report.headline import format_headline
from celery_proof.diagnosis.report.junit_cases import render_junit
from celery_proof.diagnosis.report.request_drawing import draw_request
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import Crash, Evidence, Observation
from celery_proof.proof.model.points import BASELINE, CrashPoint, Deviation, EffectDifference, NextEffect, RequestEffect
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.planning import order_crashes, plan_crashes
from celery_proof.tests.support.trials import judge_differences
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import Finding, to_document
from experimento.causes.trials import Trial
from experimento.exits import Exit
from experimento.journal.workers import Worker
from experimento.output.document import Tone, to_plain
from experimento.output.terminal import WIDE


def plan(*lines, pool="solo", has_broker=False):
    """Each line is `KIND TASK [DETAIL]`. A task's name is its first letter, and `a>b` is published by `a`."""
    times, events = count(), []
    for line in lines:
        kind, task, *detail = line.split()
        parent, _arrow, task = task.rpartition(">")
        events.append(Event("1", "1.x", "1", str(next(times)), kind, task, "r", parent, "", task[0], " ".join(detail)))
    points = plan_crashes(events, {"1.x": ("worker", Worker("h", "1.x", pool=pool))}, has_broker=has_broker)
    return " ".join(f"{point.task}{point.attempt}:{point.step}" for point in points)


def run(task, *middle, attempt=1, end="finished"):
    return f"received {task}", f"started {task} attempt {attempt}", *middle, f"{end} {task}"


def test_a_prefork_task_is_crashed_twice_at_each_step_of_its_run():
    assert plan(*run("a"), pool="prefork", has_broker=True) == (
        "a1:queued a1:reserved a1:started a1:started a1:finished a1:finished a1:stored a1:stored a1:running"
    )


@pytest.mark.parametrize(
    ("lines", "steps"),
    [
        (run("a", "published a>b"), "a1:started a1:published a1:finished a1:stored"),  # from its body
        (run("a", "expects a chain b|", "published a>b"), "a1:started a1:finished a1:published a1:stored"),
        (run("a", "expects a chord b|"), "a1:started a1:finished a1:published a1:stored"),  # it will end last
        ((*run("a1"), *run("a2"), *run("a3")), "a1:started a1:finished a1:stored"),  # one of a group
        (
            (*run("a", "published a>a", end="retried"), *run("a", attempt=2, end="retried"), *run("a", attempt=3)),
            "a1:started a1:published a1:stored a1:running a3:reserved a3:started a3:finished a3:stored",
        ),
    ],
)
def test_the_steps_follow_what_the_task_did(lines, steps):
    assert " ".join(plan(*lines).split()[1:-1]) == steps


@pytest.mark.parametrize(
    "lines",
    [
        ("published a", "published b", *run("b"), *run("a")),
        ("received a", *run("b"), *run("a")[1:]),  # the publisher keeps no journal
        (*run("a", "published a>b"), "published a", *run("b")),  # the publisher wrote its line late
    ],
)
def test_tasks_are_planned_in_the_order_of_their_messages_whichever_starts_first(lines):
    assert list(dict.fromkeys(point[0] for point in plan(*lines).split())) == ["a", "b"]


def make_report(outcome, cause=None, finding_outcome="", **fields):
    findings = (to_document(Finding(cause, finding_outcome, 1, cause.remedy, "<b>")),) if cause else ()
    point = CrashPoint("<b>", CrashStep.FINISHED, Trial.WORKER_KILL, process="worker")
    row = CrashRow(point, outcome, diagnoses=findings, **fields)
    return DiagnosisReport("app", "/app.toml", 1.0, {}, {}, (), is_proved=True, crashes=(row,))


TWICE = make_report(CrashOutcome.EFFECT_TWICE, Diagnosis.NOT_IDEMPOTENT, "effect_twice")


@pytest.mark.parametrize(
    ("report", "code", "element"),
    [
        (make_report(CrashOutcome.ONCE), Exit.MET, None),
        (make_report(CrashOutcome.RAN_TWICE, is_counted=True), Exit.MET, None),
        (make_report(CrashOutcome.RAN_TWICE, Diagnosis.UNCOUNTED_REPEAT, "incomplete"), Exit.INCONCLUSIVE, "<skipped"),
        (make_report(CrashOutcome.UNKNOWN, why="missed"), Exit.INCONCLUSIVE, "<skipped"),
        (TWICE, Exit.NOT_MET, "<failure"),
    ],
)
def test_the_exit_code_and_junit_follow_the_rows(tmp_path, report, code, element):
    history.write_report(tmp_path, report)
    assert history.read_report(tmp_path) == report
    assert choose_exit_code(report) is code
    assert [tag for tag in ("<failure", "<skipped") if tag in render_junit(report)] == [element] * bool(element)
    assert '<th scope="row">&lt;b&gt;</th>' in render.render_page(report, None)


ALTERED = EffectDifference(Deviation.ALTERED, "task", EffectKind.SQL, "orders (code)", "tasks.py:7")


def test_an_effect_with_altered_content_has_its_own_cause_and_remedy():
    differences = [ALTERED, replace(ALTERED, deviation=Deviation.UNSEEN)]
    findings = judge_differences(TWICE.crashes[0].point, differences).findings
    assert [(one.diagnosis.value, one.remedy.value, len(one.evidence)) for one in findings] == [
        ("other_content", "check_content", 1),
        ("uncounted_repeat", "add_witness", 1),
    ]


def test_the_headline_names_altered_content_and_no_remark_asks_for_a_witness():
    effects = (ALTERED, replace(ALTERED, kind=EffectKind.MAIL))
    report = make_report(CrashOutcome.RAN_TWICE, Diagnosis.OTHER_CONTENT, "incomplete", effects=effects)
    assert choose_exit_code(report) is Exit.INCONCLUSIVE
    assert format_headline(report).endswith("otro contenido: escritura en orders (code), tasks.py:7 y 1 más")
    assert crash_table.list_remarks(report.crashes, "prefork") == []


def test_a_body_that_ran_twice_is_never_called_harmless():
    assert "repiten una tarea" in format_headline(make_report(CrashOutcome.RAN_TWICE, is_counted=True))


def test_a_pipe_gets_the_same_words_as_a_terminal():
    piped, on_screen = (render.render_text(TWICE, None, width=width) for width in (WIDE, 80))
    assert sorted(piped.split()) == sorted(on_screen.split())  # a wrapped cell changes their order


def test_before_and_after_show_the_rows_that_changed():
    page = render.render_page(replace(make_report(CrashOutcome.ONCE), time=2.0), TWICE)
    cells = " | ".join(re.findall("<t[dh][^>]*>([^<]*)", page))
    assert "&lt;b&gt; | cuerpo terminado | trabajador | efecto doble | una sola vez" in cells


WRITE, MAIL = (RequestEffect("<b>", kind, "orders", "tasks.py:7", kind) for kind in (EffectKind.SQL, EffectKind.MAIL))
UNSENT = EffectDifference(Deviation.MISSING, "<b>", EffectKind.MAIL, "", "tasks.py:7", expected=1)


@pytest.mark.parametrize(
    ("fields", "is_only_in_records"),
    [
        ({"is_compared": True}, True),
        ({"is_compared": True, "effects": (UNSENT,)}, False),
        ({"is_compared": True, "effects": (replace(UNSENT, deviation=Deviation.UNSEEN),)}, False),
        ({}, False),  # without recorded effects, nobody knows
    ],
)
def test_a_loss_with_all_its_effects_is_said_to_be_only_in_celerys_records(fields, is_only_in_records):
    report = make_report(CrashOutcome.LOST, Diagnosis.EARLY_ACK, "lost", **fields)
    text = render.render_text(report, None)
    assert ("perdida, solo en los registros de Celery" in text) is is_only_in_records
    assert ("La petición queda sin terminar" in text) is not is_only_in_records
    assert choose_exit_code(report) is Exit.NOT_MET


def test_the_drawing_has_each_crash_between_its_effects_and_folds_the_harmless_ones():
    (lost,) = make_report(CrashOutcome.LOST, Diagnosis.EARLY_ACK, "lost", effects=(UNSENT,)).crashes
    gap = NextEffect(MAIL.kind, MAIL.target, MAIL.where, MAIL.site, number=2)
    once = [CrashRow(replace(lost.point, step=step), CrashOutcome.ONCE) for step in CrashStep]
    by_step = {row.point.step: row for row in once}
    rows = [
        by_step[CrashStep.RESERVED],
        by_step[CrashStep.STARTED],
        replace(lost, point=replace(lost.point, step=CrashStep.EFFECT, effect=gap)),
        by_step[CrashStep.FINISHED],
    ]
    _legend, columns = draw_request(rows, [WRITE, MAIL])
    assert [(item.tone, to_plain(item.text)) for item in columns.sections[0].blocks[0].items] == [
        (Tone.GOOD, "sin daño"),
        (None, "escritura en orders, tasks.py:7"),
        (Tone.BAD, "perdida · entre dos efectos · muere el trabajador"),
        (None, "correo, tasks.py:7"),
        (Tone.GOOD, "sin daño"),
    ]


@pytest.mark.parametrize(
    ("kinds", "goes_early"),
    [("http sql mail", True), ("sql file", False), ("http http", False), ("sql process", False)],
)
def test_cheap_trials_precede_the_restarts_unless_they_can_leave_data_half_written(kinds, goes_early):
    effects = [Effect(EffectKind(kind), "", ()) for kind in kinds.split()]
    operations = [Operation("p", 1, 0, True, [effect], "id", "a", "run") for effect in effects]
    child, worker = (CrashPoint("a", CrashStep.STARTED, trial) for trial in (Trial.CHILD_KILL, Trial.WORKER_KILL))
    cheap = [CrashPoint("a", CrashStep.EFFECT, trial) for trial in (Trial.TASK_ERROR, Trial.CHILD_KILL)]
    expected = [child, *cheap, worker] if goes_early else [child, worker, *cheap]
    assert order_crashes(expected[::-1], operations) == expected


def test_a_request_without_a_fault_is_named_in_the_reason_for_its_missing_outcome():
    row = CrashRow(BASELINE, CrashOutcome.UNKNOWN, why="no terminó")
    assert list(crash_table.explain_unknown_rows([row])) == ["Sin resultado en una petición normal: no terminó."]


def test_a_trial_that_never_ended_was_made_but_not_compared():
    crash = Crash(CrashPoint("web", CrashStep.EFFECT, Trial.WORKER_KILL))
    row = judge_trial(Evidence(crash, observation=Observation(()), has_ended=False), None)
    assert row.was_made
    assert not row.is_compared
