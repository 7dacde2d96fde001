"""Each rule sets its example aside, and nothing that only has a similar name."""

import random

import pytest

from celery_accounting.effects.record import CURRENT_VALUE, Action, RowChange
from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.diagnosis.report.render import render_text
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.tests.support.trials import call, insert, judge_effects, make_trial, save, update
from experimento.causes.trials import Trial

MAIL = call("mail", "smtp.test", line=9)
STAMP = insert("orders")._replace(
    action=Action.SET, changes=[RowChange("orders", "row", {"seen": ("1", "2")}, {"seen": ()})]
)
WORDS = "attempt attempts retry retries tries intentos cache failed error updated last rl log session quiz order"


def retry(first, second):
    """Judge a task that writes, fails to send its mail, and then does both."""
    return judge_effects([first, MAIL], [first, second, MAIL], Trial.TASK_ERROR)


@pytest.mark.parametrize(
    ("table", "column", "step", "result"),
    [
        ("orders", "attempts", 1, "once attempt_counter"),
        ("pedidos", "num_reintentos", 1, "once attempt_counter"),
        ("orders", "retries_left", -1, "once attempt_counter"),
        ("login_attempts", "count", 1, "once attempt_counter"),
        ("orders", "retries", 10, "effect_twice"),
        ("orders", "attempt_score", 1, "effect_twice"),
        ("orders", "retrycount", 1, "once attempt_counter"),
        ("orders", "puntos_intento", 1, "effect_twice"),
        ("orders", "entries", 1, "effect_twice"),
        ("quiz_attempt", "score", 10, "effect_twice"),
        ("quiz_attempt", "right_answers", 1, "effect_twice"),
    ],
)
def test_a_counter_of_attempts_needs_its_name_and_a_step_of_one(table, column, step, result):
    assert retry(update(table, column, 0, step), update(table, column, step, 2 * step)) == result


def test_each_column_of_a_statement_is_judged_by_itself():
    first, second = (save(update("quiz", "attempts", n, n + 1), update("quiz", "score", n, n + 1)) for n in range(2))
    row = judge_trial(*make_trial([first, MAIL], [first, second, MAIL], Trial.TASK_ERROR))
    assert [effect.changed for effect in row.effects] == [("quiz.score",)]
    assert [effect.changed for effect in row.excused] == [("quiz.attempts",)]


def test_an_excused_counter_does_not_hide_another_total():
    first, second = (update("orders", "attempts", number, number + 1) for number in range(2))
    usual, other = (update("bills", "total", 0, total, line=2) for total in (50, 99))
    assert (
        judge_effects([first, usual, MAIL], [first, second, other, MAIL], Trial.TASK_ERROR) == "unknown attempt_counter"
    )


@pytest.mark.parametrize(
    ("names", "result"),
    [
        (
            "shop_deliveryattempt retry_log attempt_history task_retries intentos_envio facturas_intento",
            "once attempt_counter",
        ),
        ("retry_charges attempt_answers payout_retry_queue entries payment_intent puntos_intento", "effect_twice"),
    ],
)
def test_the_entries_of_a_log_must_be_the_attempts_themselves(names, result):
    for name in names.split():
        assert retry(insert(name, "a"), insert(name, "b")) == result, name
        for effect in (call("file", f"{name}.csv"), call("redis", f"RPUSH {name}:*", counts_from=[CURRENT_VALUE])):
            assert retry(effect, effect) == result, effect


def test_the_terminal_shows_what_a_name_excused():
    first, second = (update("orders", "attempts", n, n + 1)._replace(own_line="jobs.py:4") for n in range(2))
    row = judge_trial(*make_trial([first, MAIL], [first, second, MAIL], Trial.TASK_ERROR))
    report = DiagnosisReport("app", "app.toml", 1.0, {}, {}, (), is_proved=True, crashes=(row,))
    assert "escritura en orders.attempts, jobs.py:4 → tasks.py:1: en 1 ensayo" in render_text(report, None)


def test_a_log_of_attempts_gets_one_row_for_each():
    assert retry(insert("mail_attempts", "a"), insert("mail_attempts", "b")) == "once attempt_counter"
    assert retry(insert("mail_attempts", "a", "b"), insert("mail_attempts", "c", "d")) == "effect_twice"
    loop = [insert("mail_attempts", key) for key in "abcd"]
    assert judge_effects([*loop[:2], MAIL], [*loop, MAIL], Trial.TASK_ERROR) == "effect_twice"


@pytest.mark.parametrize(("column", "result"), [("attempts", "once attempt_counter"), ("score", "effect_twice")])
def test_with_an_agent_that_records_no_steps_the_name_of_the_column_decides(column, result):
    writes = [update("quiz_attempt", column, number, number + 1) for number in range(2)]
    assert retry(*(write._replace(changes=[write.changes[0]._replace(unit_steps=None)]) for write in writes)) == result


@pytest.mark.parametrize(
    ("effect", "result"),
    [
        (STAMP, "once timestamp"),
        (call("redis", "SET views:*", Action.CACHE), "once cache"),
        (insert("django_session", "a")._replace(action=Action.CACHE), "once session"),
        (call("http", "POST bank.test/charges", Action.SET), "once idempotent_call"),
        (call("file", "invoices/*.pdf", Action.SET), "once same_data"),
        (call("http", "POST bank.test/attempts"), "effect_twice"),
    ],
)
def test_a_harmless_repeat_names_its_rule(effect, result):
    assert judge_effects([effect], [effect, effect]) == result


@pytest.mark.parametrize(
    ("effect", "result"),
    [
        (STAMP, "once timestamp unanswered"),
        (call("redis", "SET views:*", Action.CACHE), "once cache unanswered"),
        (call("file", "uploads/*.csv", Action.SET, is_new=True), "once stray_file unanswered"),
        (call("redis", "INCRBY ratelimit:*", counts_from=[CURRENT_VALUE]), "once disposable_key unanswered"),
        (call("redis", "INCRBY cache:sales"), "lost"),
        (call("redis", "INCRBY cache:balance", counts_from=[CURRENT_VALUE]), "lost"),
        (call("redis", "RPUSH throttled:jobs", counts_from=[CURRENT_VALUE]), "lost"),
    ],
)
def test_a_view_that_dies_may_leave_only_what_a_rule_names(effect, result):
    assert judge_effects([effect, MAIL], [effect], Trial.WEB_KILL, is_unanswered=True) == result


@pytest.mark.parametrize("trial", [Trial.CHILD_KILL, Trial.TASK_ERROR])
def test_no_name_of_a_table_or_a_task_hides_a_repeated_change_of_an_amount(trial, monkeypatch):
    chance = random.Random(82)
    for _case in range(200):
        table, task = ("_".join(chance.sample(WORDS.split(), chance.randint(1, 3))) for _name in range(2))
        monkeypatch.setattr("celery_proof.tests.support.trials.TASK", task)
        column = chance.choice(["score", "total", "stock", "saldo", "price_cents", "last_bid"])
        step = chance.choice([1, -1, 10, 2.5])
        first, second = update(table, column, 0, step), update(table, column, step, 2 * step)
        assert judge_effects([first, MAIL], [first, second, MAIL], trial) == "effect_twice", (task, second)
