"""One finding for each thing to fix, its rank, and the table that accepts it alone."""

import random
from dataclasses import replace

import pytest

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import choose_exit_code
from celery_proof.diagnosis.ranking import list_places, rank_findings
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.junit_cases import render_junit
from celery_proof.diagnosis.source import SourceExcerpt
from celery_proof.diagnosis.unmatched import check_effect_names, check_task_names
from celery_proof.proof.judge.order import rank_effects
from celery_proof.proof.judge.verdict import add_baseline_harms
from celery_proof.proof.model.points import BASELINE, CrashPoint, Deviation, EffectDifference, NextEffect, RequestEffect
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.severity import Damage, Occasion, Rating
from celery_proof.proof.model.steps import CrashStep
from celery_proof.tests.support.trials import judge_differences
from celery_proof.tests.unit.diagnosis.test_acceptance import (
    CHARGE,
    MAIL,
    PING,
    SQL,
    accept,
    harm,
    judged,
    list_printed_tables,
    loss,
    read_tables,
)
from celery_proof.tests.unit.diagnosis.test_reports import EARLY, OPEN, text_of
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.exits import Exit
from experimento.system.reading import read_system

SUMMARY = "file summaries/*.html"
PUBLISH = "publish work"
NAMES = (MAIL, PING, CHARGE, SQL, "sql audit", SUMMARY, "redis INCR visits")


def write_body(task, *names):
    """Return a task's effects, each on its own line."""
    effects = []
    for number, name in enumerate(names, start=1):
        kind, target = name.split(maxsplit=1)
        line = f"{task}.py:{number}"
        effects.append(RequestEffect(task, EffectKind(kind), target, line, site=line))
    return effects


def crash(body, position, *, repeated=(), missing=(), **gap_fields):
    """Return the row of a crash before the effect at a position of the body, or after its end."""
    task = body[0].task
    point = CrashPoint(task, CrashStep.FINISHED, Trial.WEB_KILL if task == "web" else Trial.WORKER_KILL)
    if position < len(body):
        upcoming = body[position]
        gap = NextEffect(upcoming.kind, upcoming.target, upcoming.where, upcoming.site, **gap_fields)
        point = replace(point, step=CrashStep.EFFECT, effect=replace(gap, number=position + 1))
    differences = [
        EffectDifference(deviation, task, effect.kind, effect.target, effect.where, times, 1, own_line=effect.own_line)
        for deviation, times, effects in ((Deviation.REPEATED, 2, repeated), (Deviation.MISSING, 0, missing))
        for effect in effects
    ]
    return judge_differences(point, differences)


def crash_and_rerun(body):
    return [crash(body, position, repeated=body[:position]) for position in range(1, len(body) + 1)]


def crash_without_rerun(body):
    return [crash(body, position, missing=body[position:]) for position in range(1, len(body))]


def list_targets(diagnosis):
    return [[f"{effect.kind} {effect.target}" for effect in finding.effects] for finding in rank_findings(diagnosis)]


def paste(tmp_path, text):
    return read_tables(tmp_path, text.replace('reason = ""', 'reason = "rare"'))


def test_harm_without_a_crash_comes_first_and_equal_ratings_go_by_kind_and_cost():
    repeats = crash_and_rerun(write_body("work", SUMMARY, SQL, MAIL, PING, CHARGE))
    losses = crash_without_rerun(write_body("web", SQL, PUBLISH))
    diagnosis = judged([*repeats, *losses], risks=(OPEN,))
    assert rank_findings(diagnosis)[0].places == ["views.py:9", "views.py:8"]
    assert list_targets(diagnosis) == [[], [PUBLISH], [CHARGE], [PING], [MAIL], [SQL], [SUMMARY]]


def test_a_name_does_not_reorder_harms_that_the_judge_has_rated():
    """The file says that the charge is no payment, so both calls are plain repeats."""
    rating = Rating(Occasion.BRIEF_CRASH, Damage.REPEAT)
    ping, charge = crash_and_rerun(write_body("work", PING, CHARGE))[-1].effects
    assert rank_effects([ping], rating) == rank_effects([charge], rating)


def test_a_saved_order_without_its_task_comes_before_an_index_without_its_order():
    rows = crash_without_rerun(write_body("web", "file index", SQL, PUBLISH))
    assert list_targets(judged(rows)) == [[PUBLISH], [SQL, PUBLISH]]


def test_requests_that_failed_by_themselves_are_counted_in_the_first_finding():
    failure = harm("failed", cause=Diagnosis.PUBLISHED_BEFORE_COMMIT) | {"count": 4}
    baseline = CrashRow(BASELINE, CrashOutcome.FAILED, diagnoses=(failure,), uncrashed_requests=9)
    diagnosis = judged([loss(MAIL), baseline], risks=(EARLY, OPEN))
    causes = [finding.main_harm.cause for finding in rank_findings(diagnosis)]
    assert causes == [Diagnosis.PUBLISHED_BEFORE_COMMIT, Diagnosis.EARLY_ACK]
    assert "Sin ninguna caída, de 9 peticiones: 4 fallidas." in text_of(diagnosis)


def test_an_early_publication_comes_before_an_error_of_its_task_that_it_may_explain():
    failure = harm("failed", cause=Diagnosis.TASK_ERROR) | {"task": "work"}
    baseline = CrashRow(BASELINE, CrashOutcome.FAILED, diagnoses=(failure,), uncrashed_requests=9)
    findings = rank_findings(judged([add_baseline_harms(baseline, baseline.findings, [])], risks=(OPEN,)))
    causes = [finding.verdicts[0].diagnosis for finding in findings]
    assert causes == [Diagnosis.PUBLISHED_BEFORE_COMMIT, Diagnosis.TASK_ERROR]


def test_the_answer_says_why_a_request_was_refused():
    refused = CrashRow(BASELINE, CrashOutcome.UNKNOWN, why="This name is taken")
    assert "This name is taken" in text_of(judged([refused])).partition("app: Ningún riesgo encontrado")[2]


def test_a_crash_before_a_late_commit_belongs_to_the_early_publication():
    body = write_body("web", PUBLISH, SQL)
    diagnosis = judged([crash(body, 1, missing=body[1:], follows_early_publication=True)], risks=(OPEN,))
    assert list_targets(diagnosis) == [[SQL]]
    (tables,) = list_printed_tables(diagnosis)
    assert 'risk = "published_before_commit"' in tables


def test_one_setting_is_one_finding_with_every_effect_that_it_loses():
    killed_child = replace(EARLY, diagnosis=Diagnosis.KILLED_CHILD)
    rows = [loss(SQL), loss(SQL, MAIL), loss(CHARGE, outcome="failed", cause=Diagnosis.KILLED_CHILD)]
    assert list_targets(judged(rows, risks=(EARLY, killed_child))) == [[SQL, MAIL, CHARGE]]


def test_the_writes_of_one_transaction_are_one_finding():
    body = write_body("work", SQL, "sql audit")
    assert list_targets(judged([crash(body, 2, repeated=body)])) == [[SQL, "sql audit"]]
    assert list_targets(judged(crash_and_rerun(body))) == [[SQL], ["sql audit"]]


def test_a_spare_file_and_the_column_with_its_name_have_one_remedy():
    body = [replace(effect, where="tasks.py:9") for effect in write_body("work", SUMMARY, SQL)]
    text = render.render_text(judged(crash_and_rerun(body)), None, width=80)
    assert text.count("Remedio: ") == text.count("Remedio: Escriba bajo un nombre fijo") == 1


def test_a_stale_lock_is_one_finding_with_its_own_remedy():
    body = write_body("work", "redis SET lock:*", SQL, MAIL)
    rows = [crash(body, 1, missing=body[1:], follows_lock=True), crash(body, 2, missing=body[2:])]
    diagnosis = judged(rows, request_effects=tuple(body))
    (finding,) = rank_findings(diagnosis)
    assert finding.places[0] == "work.py:1"
    assert "`SET lock:*`, work.py:1" in text_of(diagnosis)
    assert {harm.finding.remedy for harm in finding.harms} == {Remedy.OUTLAST_LOCK}


def test_a_leftover_is_named_and_fails_nothing():
    body = write_body("web", "file uploads/*.csv", SQL)
    stray = replace(crash(body, 1), outcome=CrashOutcome.ONCE, leftovers=(body[0],))
    assert choose_exit_code(judged([stray])) is Exit.MET
    formerly_accepted = judged([stray], accept(SQL, task="web", outcome="lost"))
    assert choose_exit_code(formerly_accepted) is Exit.MET
    assert "<failure" not in render_junit(formerly_accepted)
    text = text_of(judged([stray, loss(MAIL)]))
    assert text.index("Resto") < text.index("`uploads/*.csv`, web.py:1") < text.index("Qué puede salir mal")


def test_a_finding_shows_the_tasks_own_line_before_its_helpers(tmp_path):
    body = [replace(effect, own_line="tasks.py:9") for effect in write_body("work", MAIL)]
    excerpt = SourceExcerpt("tasks.py:9", 8, ("    if a < b:", "        confirm('```')", "\x1b[2J"))
    diagnosis = judged(crash_and_rerun(body), sources=(excerpt,))
    history.write_report(tmp_path, diagnosis)
    assert history.read_report(tmp_path) == diagnosis
    assert list_places(diagnosis) == ["tasks.py:9", "work.py:1"]
    text = render.render_text(diagnosis, None, width=80)
    assert "`work` envía el correo (tasks.py:9 → work.py:1)" in text_of(diagnosis)
    assert "> 9 | confirm('```')" in text
    assert "\x1b" not in text + render.render_page(diagnosis, None)
    assert "if a &lt; b:\n<mark>" in render.render_page(diagnosis, None)
    assert "  ````text\n" in render.FORMATS["markdown"](diagnosis, None)


def test_a_terminal_leaves_prices_to_the_page():
    body = write_body("web", *(f"sql shop_table_{number}" for number in range(30)), MAIL)
    diagnosis = judged(crash_without_rerun(body))
    text = render.render_text(diagnosis, None, width=80)
    assert "Precio" not in text
    assert "Precio" in render.render_page(diagnosis, None)
    findings = text.partition("Qué puede salir mal")[2]
    assert all(effect.target in findings for effect in body[1:-1])


def test_a_pipe_names_a_table_once_with_all_its_lines_and_a_terminal_wraps_every_remedy():
    body = [replace(effect, own_line="views.py:9") for effect in write_body("web", MAIL, SQL, SQL, SQL)]
    diagnosis = judged(crash_without_rerun(body), risks=(OPEN,))
    text = render.render_text(diagnosis, None, width=80)
    assert "· falta escritura en shop_order, views.py:9 → web.py:2, 3, 4\n" in text_of(diagnosis)
    assert max(map(len, text.splitlines())) <= 80


def generate_rows(rng):
    rows = crash_without_rerun(write_body("web", *rng.choices((*NAMES, PUBLISH), k=rng.randint(2, 5))))
    for task in ("work", "next"):
        body = write_body(task, *rng.choices(NAMES, k=rng.randint(2, 5)))
        guarded = [crash(body, position, repeated=[body[position - 1]]) for position in range(1, len(body))]
        rows += rng.choice([crash_and_rerun(body), crash_without_rerun(body), guarded])
    return rows


def list_contents(diagnosis):
    return [
        frozenset((harm.row.point, effect) for harm in finding.harms for effect in harm.effects)
        for finding in rank_findings(diagnosis)
    ]


@pytest.mark.parametrize("seed", range(30))
def test_each_printed_table_removes_its_finding_and_nothing_else(tmp_path, seed):
    rng = random.Random(seed)
    rows = generate_rows(rng)
    tables = rng.choice([[], [accept("http")], [accept("sql", "mail")], [accept()]])
    diagnosis = judged(rows, *tables)
    while contents := list_contents(diagnosis):
        assert choose_exit_code(diagnosis) is Exit.NOT_MET
        chosen = rng.randrange(len(contents))
        tables += paste(tmp_path, list_printed_tables(diagnosis)[chosen])
        diagnosis = judged(rows, *tables)
        assert set(list_contents(diagnosis)) == set(contents) - {contents[chosen]}
    assert choose_exit_code(diagnosis) is Exit.MET


def test_removing_the_guard_of_an_accepted_mail_fails_again(tmp_path):
    body = write_body("work", MAIL, SQL)
    guarded = [crash(body, 1, repeated=body[:1])]
    tables = paste(tmp_path, list_printed_tables(judged(guarded))[0])
    assert choose_exit_code(judged(guarded, *tables)) is Exit.MET
    assert choose_exit_code(judged([*guarded, crash(body, 2, repeated=body[:1])], *tables)) is Exit.NOT_MET


def test_an_accepted_column_does_not_cover_another_that_the_same_line_changes(tmp_path):
    def change(*columns):
        (row,) = crash_and_rerun(write_body("work", SQL))
        return [replace(row, effects=(replace(row.effects[0], changed=columns),))]

    harmless = change("shop_order.note")
    harmful = change("shop_order.note", "shop_order.total")
    tables = paste(tmp_path, list_printed_tables(judged(harmless))[0])
    assert choose_exit_code(judged(harmless, *tables)) is Exit.MET
    diagnosis = judged(harmful, *tables)
    assert choose_exit_code(diagnosis) is Exit.NOT_MET
    (fact,) = check_effect_names(read_file(tmp_path, ""), diagnosis, ())
    assert fact.values["names"] == "`shop_order.total`"
    tables += paste(tmp_path, list_printed_tables(diagnosis)[0])
    assert choose_exit_code(judged(harmful, *tables)) is Exit.MET


def test_a_table_that_lists_half_of_a_loss_is_told_the_rest(tmp_path):
    body = write_body("web", SQL, PUBLISH, MAIL)
    diagnosis = judged([crash(body, 1, missing=body[1:])], accept(PUBLISH, task="web", outcome="lost"))
    facts = tuple(check_effect_names(read_file(tmp_path, ""), diagnosis, ()))
    assert "porque en `effects` falta: `mail`" in text_of(replace(diagnosis, unmatched=facts))


def read_file(tmp_path, text):
    (tmp_path / "file.toml").write_text(f'name = "a"\n[put]\ntask = "work"\n[app]\n{text}\n')
    return read_system(tmp_path / "file.toml", {}.get)


def test_an_unknown_task_is_reported_with_the_nearest_name(tmp_path):
    text = 'ignore = ["shop.sweap", "confirms"]\n[[accept]]\ntask = "confirm"\noutcome = "lost"\nreason = "r"'
    facts = check_task_names(read_file(tmp_path, text), {"shop.sweep", "shop.tasks.confirm", "confirms"})
    assert [fact.values["nearest"] for fact in facts] == ["shop.sweep", "shop.tasks.confirm"]


@pytest.mark.parametrize(
    ("ignored", "table", "is_partial", "sentence"),
    [
        ('"sql order"', accept(PING), False, "`sql order` no coincide con nada. Lo más parecido es `sql shop_order`"),
        ("", accept("http POST stats.test"), False, f"Lo más parecido es `{PING}`"),
        ("", accept("http POST stats.test"), True, f"Lo más parecido es `{PING}`"),
        ("", accept(PING, outcome="lost"), False, "Lo más parecido es `work, effect_twice`"),
        ("", replace(accept(PING), before=("sql order",)), False, "es `work, effect_twice, sql shop_order`"),
        ("", accept("http"), False, f"afecta a varias: `{CHARGE}`, `{PING}`"),
        ('"sql shop_order", "http"', accept(PING), False, ""),
        ("", accept(PING, outcome="lost"), True, ""),  # a crash that was left out may need it
    ],
)
def test_an_entry_that_matches_nothing_is_reported(tmp_path, ignored, table, is_partial, sentence):
    body = write_body("work", PING, CHARGE, SQL)
    notes = (Fact("interrupted"),) if is_partial else ()
    diagnosis = judged(crash_and_rerun(body), table, request_effects=tuple(body), notes=notes)
    system = read_file(tmp_path, f"ignore_effects = [{ignored}]")
    facts = tuple(check_effect_names(system, diagnosis, {(effect.kind, effect.target) for effect in body}))
    assert len(facts) == bool(sentence)
    assert sentence in text_of(replace(diagnosis, unmatched=facts))
