"""The proof's verdict on a task that runs twice, against dumps of its database.

A test fails if any verdict differs from the dumps, or if fewer than 95 % of the cases without another writer are
decided. These options select other runs:

- `STACKS=django-psycopg2` uses one ORM and driver.
- `-k single_steps`, with `STEPS=trigger`, runs each matching snippet of `../support/repeats/steps/` alone. A new
  snippet needs no expected result.
- `-k same_data` checks that the recorder changes no data.
"""

import os
import re
from collections import Counter

import pytest

from celery_proof.proof.model.points import Doubt
from celery_proof.tests.support.repeats.cases import STACKS, Stack, Variant, list_single_steps, make_case
from celery_proof.tests.support.repeats.trial import open_shop
from tests.support.mariadb import mariadb
from tests.support.postgres import postgres
from tests.support.seeds import read_seeds
from tests.support.shared import keep_running

pytestmark = pytest.mark.extended


@pytest.fixture
def try_cases(tmp_path_factory):
    """Return a function that tries cases, stack by stack. It starts only the servers that they need."""

    def create_database(stack, folder):
        if stack.database == "sqlite":
            return f"sqlite:///{folder}/shop.sqlite3"
        if stack.database == "mariadb":
            return keep_running(mariadb).create_database()
        return keep_running(postgres).create_database().replace("postgresql", f"postgresql+{stack.driver}")

    def try_all(cases, *, is_recorded=True, **variables):
        trials = []
        for stack in dict.fromkeys(case.stack for case in cases):
            folder = tmp_path_factory.mktemp(f"{stack}-")
            url = create_database(stack, folder)
            with open_shop(
                folder, stack, url, CELERY_ACCOUNTING_EFFECTS="1" if is_recorded else "0", **variables
            ) as shop:
                for trial in (shop.try_case(case) for case in cases if case.stack == stack):
                    trials.append(trial)
                    if is_recorded and trial.verdict != trial.truth:
                        print(f"\n{'WRONG' if trial.is_wrong else 'UNDECIDED'}: {trial}")  # noqa: T201
        return trials

    return try_all


def check_trials(trials):
    totals = Counter(f"{trial.case.variant}: {trial.truth}, called {trial.verdict}" for trial in trials)
    print("", *(f"{count:6} {result}" for result, count in sorted(totals.items())), sep="\n")  # noqa: T201
    wrong = [f"{trial.case.name} on {trial.case.stack}" for trial in trials if trial.is_wrong]
    are_decided = [trial.is_decided for trial in trials if trial.case.variant is not Variant.COLLEAGUE]

    assert trials
    assert wrong == []
    assert sum(are_decided) >= 0.95 * len(are_decided)


def select_steps(pattern):
    return [case for stack in STACKS for case in list_single_steps(stack) if re.search(pattern, case.name)]


def select_seeds(default):
    return select_stacks(map(make_case, read_seeds(default)))


def select_stacks(cases):
    return [case for case in cases if re.search(os.environ.get("STACKS", ""), str(case.stack))]


def test_generated_repeats_on_django_and_sqlite_are_judged_as_their_dumps_are(try_cases):
    cases = [case for case in map(make_case, range(180)) if case.stack == Stack("django", "pysqlite")]
    trials = try_cases(cases)

    assert {trial.truth for trial in trials} == {"safe", "harmful"}
    check_trials(trials)


def test_generated_repeats_on_every_stack_are_judged_as_their_dumps_are(try_cases):
    samples = select_steps("sample_")
    trials = try_cases([*samples, *map(make_case, range(200, 290))])

    check_trials(trials)
    assert all(trial.is_decided for trial in trials if trial.case in samples)


def test_under_serializable_a_repeat_is_judged_right_or_names_the_isolation(try_cases):
    cases = [case for case in select_seeds("0-99") if case.variant is not Variant.COLLEAGUE]
    cases = [case for case in cases if case.stack.driver == "psycopg"]
    trials = try_cases(cases, PGOPTIONS="-c default_transaction_isolation=serializable")
    undecided = [trial for trial in trials if trial.truth == "safe" and not trial.is_decided]
    unexplained = [trial for trial in undecided if {change.doubt for change in trial.differences} != {Doubt.ISOLATION}]

    assert undecided
    assert [str(trial) for trial in trials if trial.is_wrong] == []
    assert [trial.case.name for trial in try_cases([trial.case for trial in unexplained]) if trial.is_decided] == []


@pytest.mark.slow
@pytest.mark.timeout(0)  # each run has its own
def test_a_range_of_seeds_has_no_wrong_verdict_and_is_nearly_all_decided(try_cases):
    check_trials(try_cases(select_seeds("0-1999")))


@pytest.mark.slow
@pytest.mark.timeout(0)
def test_single_steps_have_no_wrong_verdict_and_are_nearly_all_decided(try_cases):
    check_trials(try_cases(select_stacks(select_steps(os.environ.get("STEPS", "")))))


@pytest.mark.slow
@pytest.mark.timeout(0)
def test_a_body_leaves_the_same_data_without_the_recorder_and_the_colleague(try_cases):
    cases = [case for case in select_seeds("0-499") if case.variant is not Variant.CUT]
    recorded = try_cases(cases)
    alone = try_cases([case._replace(variant=Variant.REPEAT) for case in cases], is_recorded=False)

    for trial, expected in zip(recorded, alone, strict=True):
        assert trial.once == expected.once, str(trial)
        assert trial.twice == expected.twice, str(trial)
