"""The rows of `diagnose --errors`, on applications with retries and handlers, against what those really did.

`SEEDS=100-120 pytest -m slow -s celery_proof/tests/acceptance/test_generated_errors.py` tries other applications.

A test fails if:

- a harm is called safe, or more than one finding in thirty is false;
- a possible error was not tried;
- a finding does not name the faulty handler that failed (no other named line is checked);
- more than one row in ten is undecided, apart from leases, expired keys, identical PATCHes, a handler's calls and
  unseen work.

Every eighth seed draws one of these handlers, which recur every 56 seeds:

- Seeds 2 and 18 fall back on a second provider, or on a mail in plain text. Two charges or two mails for one order are
  a repeat, so the row may be undecided, but not safe.
- Seeds 34 and 50 only call an alerting URL, or only log. If the failed call took effect, the row is safe.
- Seeds 10, 26 and 42 mean to store `failed`, but lack SQLAlchemy's `rollback()`, are in a broken `atomic` block, or
  have a bug. The application's log shows whether the handler reached its end.

`TRACER=sentry`, `otel` or `none` overrides the seed's tracer. `-k tracer` requires the same verdicts under all three.
"""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from typing import NamedTuple

import pytest
import requests

from celery_proof.tests.support.recordings import save_recording
from celery_proof.tests.support.shops.deployment import running_shop
from celery_proof.tests.support.shops.error_plan import make_error_plan
from celery_proof.tests.support.shops.errors import RIGHT, HandlingShop, Score, ScoredRow, list_wrong_handlers
from celery_proof.tests.support.shops.oracle import Verdict, list_wrong_trials
from celery_proof.tests.support.shops.tracers import Tracer
from tests.support import forks
from tests.support.seeds import read_seeds

# Under Sentry, a task charges, and its handler lacks SQLAlchemy's `rollback()` and hides its own failure. Only its
# relay publishes, so no error makes two copies of the task race.
SAMPLE = 962
BEHIND_RELAY = 12  # unlike the sample's, its task shows an error by failing or retrying
WITH_LOCK = 156  # a POST under redis-py's lock, whose commands the tracers wrap


class ScoredShop(NamedTuple):
    rows: list[ScoredRow]
    wrong_trials: list[str]


def format_counts(scores):
    return ", ".join(f"{score}: {scores[score]}" for score in Score)


def score_shop(folder, seed):
    """Return the rows of one application. Print those that differ from the truth, and their code."""
    folder.mkdir(exist_ok=True)
    started = time.monotonic()
    with running_shop(folder, make_error_plan(seed), HandlingShop) as shop:
        rows = shop.score_errors()
        save_recording(f"errors-{seed}", shop, [row.verdict for row in rows])
    (folder / "scores.log").write_text("\n".join(map(str, rows)))
    wrong_trials = list(list_wrong_trials([row.row.point for row in rows], shop.source))
    wrong_trials += list_wrong_handlers(rows, shop.source)
    mismatches = [str(row) for row in rows if row.score not in RIGHT] + wrong_trials
    counts = format_counts(Counter(row.score for row in rows))
    database = "PostgreSQL" if shop.plan.is_postgres else "SQLite"
    title = f"seed {seed} ({database}, tracer: {shop.plan.tracer}), {time.monotonic() - started:.0f} s"
    lines = [f"{title}, in {folder}: {counts}", *mismatches]
    for path, code in shop.source.modules.items():
        if any(path in mismatch for mismatch in mismatches):
            lines += [path, *(f"{number:3} {line}" for number, line in enumerate(code.splitlines(), 1) if line)]
    print(*lines, sep="\n  ", flush=True)  # noqa: T201
    return ScoredShop(rows, wrong_trials)


def check_scores(*shops):
    rows = [row for shop in shops for row in shop.rows]
    scores = Counter(row.score for row in rows)
    print(f"{len(rows)} rows; {format_counts(scores)}")  # noqa: T201

    assert [trial for shop in shops for trial in shop.wrong_trials] == []
    assert scores[Score.MISSED] == 0
    assert 30 * scores[Score.FALSE] <= scores[Score.FOUND] + scores[Score.MISNAMED] + scores[Score.FALSE]
    assert 10 * scores[Score.UNDECIDED] <= len(rows)


def test_the_errors_of_a_generated_application_are_judged_as_its_sinks_show(tmp_path):
    shop = score_shop(tmp_path, SAMPLE)

    check_scores(shop)
    assert {row.verdict for row in shop.rows} >= {Verdict.SWALLOWED, Verdict.HALF_DONE, Verdict.NOTE}
    assert any(row.aftermath.has_handler_failed for row in shop.rows)


@pytest.mark.slow
def test_behind_a_relay_the_tasks_of_another_client_never_fail(tmp_path):
    with running_shop(tmp_path, make_error_plan(BEHIND_RELAY), HandlingShop) as shop, ThreadPoolExecutor(1) as pool:
        file = tmp_path / "experiment.toml"
        file.write_text(file.read_text().replace('json = "/id"', 'task = "shop.fulfil", within = "5s"'))
        argv = shop.make_command("diagnose", "--errors")
        proof = pool.submit(forks.run, argv, cwd=tmp_path, env=shop.environment, timeout=150)
        while wait([proof], timeout=0.7).not_done:
            with suppress(requests.ConnectionError):  # the proof restarts the server
                requests.post(f"http://127.0.0.1:{shop.web_port}/orders", timeout=30)

        assert "hay otros clientes" in proof.result().stdout
        states = {state for truth in shop.read_truths() for state in truth.states.values()}
        assert states - {"RUNNING"} == {"SUCCESS"}


@pytest.mark.slow
@pytest.mark.timeout(0)  # each proof has its own
def test_a_range_of_generated_applications_has_no_harm_called_safe_and_few_false_or_undecided_rows(tmp_path):
    seeds = read_seeds("0-19")
    check_scores(*(score_shop(tmp_path / str(seed), seed) for seed in seeds))


def list_results(shop):
    """Leave out a broker's lost answer, after which two copies of a task race."""
    results = []
    for scored in shop.rows:
        row, point = scored.row, scored.row.point
        if (point.effect.kind, point.fault) != ("publish", "answer_lost"):
            trial = f"{point.effect.kind} {point.effect.where} {point.fault} {point.is_permanent}"
            results.append(f"{trial}: {row.outcome} {row.error and row.error.outcome}, in truth {scored.verdict}")
    return sorted(results)


@pytest.mark.slow
@pytest.mark.timeout(0)
@pytest.mark.parametrize("seed", read_seeds(str(WITH_LOCK)))
def test_a_tracer_changes_no_verdict(tmp_path, monkeypatch, seed):
    results = {}
    for tracer in Tracer:
        monkeypatch.setenv("TRACER", tracer)
        results[tracer] = list_results(score_shop(tmp_path / tracer, seed))

    assert results[Tracer.SENTRY] == results[Tracer.NONE]
    assert results[Tracer.OTEL] == results[Tracer.NONE]
