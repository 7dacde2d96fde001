"""Judge the stored trials of generated applications, against what those really did. `make evidence` records them."""

import random
from dataclasses import replace

import pytest

from celery_accounting.effects.record import Action, Operation
from celery_accounting.event import Event
from celery_proof.diagnosis.model import choose_exit_code
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.tests.support.recordings import list_recordings, load_recording
from celery_proof.tests.support.shops.deployment import load_truth
from celery_proof.tests.support.shops.errors import RIGHT, ScoredRow
from celery_proof.tests.support.shops.judge import JudgedRow, list_faults
from celery_proof.tests.support.shops.oracle import Verdict
from celery_proof.tests.support.shops.plan import make_plan
from celery_proof.tests.support.shops.source import Source
from celery_proof.tests.support.trials import call, insert, update

pytestmark = pytest.mark.extended


def test_every_recorded_crash_is_judged_as_its_sinks_show(tmp_path):
    rows = []
    for name in list_recordings("crashes"):
        recording = load_recording(name, tmp_path)
        report = recording.replay()
        source = Source(make_plan(int(name.removeprefix("crashes-"))))
        truths = [load_truth(*truth) for truth in recording.truth]
        judged = [JudgedRow(row, truths, source) for row in report.crashes]
        assert list_faults(judged, report, choose_exit_code(report), source) == [], name
        rows += report.crashes
    assert 10 * sum(row.is_undecided for row in rows) < len(rows)


@pytest.mark.parametrize("name", list_recordings("errors"))
def test_every_recorded_error_is_judged_as_its_sinks_show(tmp_path, name):
    recording = load_recording(name, tmp_path)
    for row, truth in zip(recording.replay().error_rows, recording.truth, strict=True):
        assert ScoredRow(row, None, Verdict(truth)).score in RIGHT, (truth, row)


def add_other_client(observation, chance):
    """Insert, at random positions, the operations of another view and of the task that it published."""
    effects = [
        insert("reviews", "a"),
        update("reviews", "stars", 1, 2),
        call("http", "POST search.test/index"),
        call("redis", "INCRBY visits:*"),
        call("file", "avatars/*.png", Action.SET, is_new=True),
        call("publish", "reviews.index"),
    ]
    for number, effect in enumerate(chance.choices(effects, k=6)):
        task = chance.choice(["", "reviews.index"])
        operations = list(observation.operations)
        position = chance.randint(0, len(operations))
        operations.insert(position, Operation("other", number, 0, True, [effect], task, task, task))
        marks = {name: getattr(observation, name) for name in ("operations_before_response", "operations_before_fault")}
        marks = {name: mark + (position < mark) for name, mark in marks.items()}
        observation = replace(observation, operations=operations, **marks)
    start = Event("1", "other", "1", "0", "started", "reviews.index", "", "", "", "reviews.index", "attempt 1")
    return replace(observation, events=[*observation.events, start])


@pytest.mark.parametrize("name", list_recordings())
def test_the_unrelated_work_of_another_client_changes_no_verdict(tmp_path, name):
    proof = load_recording(name, tmp_path).proof
    chance = random.Random(name)
    for evidence in (trial for trial in proof.trials if trial.observation):
        busy = replace(evidence, observation=add_other_client(evidence.observation, chance))
        assert judge_trial(busy, proof.usual) == judge_trial(evidence, proof.usual)
