"""The rules on stray files, early publications, lockouts and requests without a crash."""

from dataclasses import replace

import pytest

from celery_accounting.effects.record import Action, Effect, EffectKind, Operation
from celery_proof.proof.gaps import commits_after_publication
from celery_proof.proof.judge.uncrashed import UncrashedRequests, blame_on_proof
from celery_proof.proof.judge.verdict import CRASH_POLICY, judge
from celery_proof.proof.model.points import BASELINE, CrashPoint
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.steps import CrashStep
from celery_proof.proof.observe.sending import LockedOut, RateLimited, Refused, Reply, Unreachable
from celery_proof.tests.support.trials import call, insert, make_trial
from celery_proof.tests.unit.diagnosis.test_acceptance import harm
from experimento.causes.catalogue import Diagnosis
from experimento.causes.trials import Trial
from experimento.runs.records import Record, RequestOutcome
from experimento.system.reading import read_system
from experimento.system.request.answers import Answer

INSERT = Effect(EffectKind.SQL, "orders", ("views.py:9",))
GOOD = CrashRow(BASELINE, CrashOutcome.ONCE)
FAILED = CrashRow(BASELINE, CrashOutcome.FAILED)


def change_file(name, action=Action.SET, *, is_new=False):
    return Effect(EffectKind.FILE, name, (), action, name, is_new=is_new)


@pytest.mark.parametrize(
    ("later_effects", "names"),
    [
        ([], ["a"]),
        ([change_file("b", is_new=True), change_file("a", Action.REMOVE)], ["b"]),  # renamed
        ([change_file("b"), change_file("a", Action.REMOVE)], None),  # renamed over another file
        ([change_file("b", Action.REMOVE), change_file("b", is_new=True)], None),  # replaced
        ([change_file("log", Action.ADD)], None),
        ([INSERT], None),
        ([Effect(EffectKind.REDIS, "INCRBY rate_limit:*", ())], ["a"]),
        ([Effect(EffectKind.REDIS, "INCRBY url:*", ())], None),
        ([INSERT._replace(action=Action.CACHE)], ["a"]),
    ],
)
def test_a_new_file_is_stray_only_if_nothing_else_changed(later_effects, names):
    effects = [change_file("a", is_new=True), *later_effects]
    evidence, usual = make_trial(
        [*effects, INSERT._replace(target="last")], effects, Trial.WEB_KILL, is_unanswered=True
    )
    files = judge(evidence, CRASH_POLICY, usual).stray_files
    assert (files and [file.effect.target for file in files]) == names


def test_only_the_first_commit_of_an_unflushed_change_follows_its_publication():
    commit = Operation("web", 1, 0, has_ended=True, effects=[INSERT])
    unflushed = INSERT._replace(stack=("views.py:7",))
    publication = commit._replace(effects=[Effect(EffectKind.PUBLISH, "mail", ())], uncommitted=unflushed)
    assert commits_after_publication(commit, [publication])
    assert not commits_after_publication(commit, [publication, commit])


def test_a_failure_after_a_crash_counts_once_it_also_happens_without_one():
    requests = UncrashedRequests()
    requests.note_crash(CrashPoint("mail", CrashStep.EFFECT, Trial.WORKER_KILL))
    suspected = requests.add(FAILED)
    assert requests.summarize(GOOD).outcome is CrashOutcome.UNKNOWN
    blame_on_proof([suspected])
    assert requests.summarize(GOOD).outcome is CrashOutcome.ONCE
    requests.note_recovery()
    requests.add(FAILED)
    row = requests.summarize(GOOD)
    assert (row.outcome, row.uncrashed_requests) == (CrashOutcome.FAILED, 2)


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (Answer(429, headers={"Retry-After": "5"}), RateLimited),
        (Answer(429), LockedOut),
        (Answer(403), LockedOut),
        (Answer(200, b"<p class=error>The CSRF token has expired."), LockedOut),
        (Answer(302, headers={"Location": "/login"}), LockedOut),
        (Answer(409, b"It already exists"), Refused),
        (Answer(500), Refused),
        (Answer(503), Unreachable),
    ],
)
def test_a_lockout_is_told_from_a_refusal_that_a_crash_may_cause(tmp_path, answer, error):
    file = tmp_path / "experiment.toml"
    file.write_text('name = "shop"\n[put]\nurl = "http://shop.test/"\n')
    record = Record(None, 0, 0, 0, RequestOutcome.REFUSED, answer.code)
    with pytest.raises(error) as caught:
        Reply(read_system(file, {}.get), record, answer).read_id()
    assert caught.type is error


def test_a_step_that_an_idle_early_task_never_sent_is_blamed_on_the_early_publication():
    requests = UncrashedRequests()
    unsent = replace(FAILED, outcome=CrashOutcome.LOST, diagnoses=(harm("lost", "ship", Diagnosis.STEP_UNSENT),))
    publication = Operation("p", 1, 0, True, [call("publish", "charge")], uncommitted=insert("orders", "a"))
    requests.add(unsent)  # before any effect was recorded
    requests.add_missing_effects(requests.add(unsent, (), [publication]), [], "charge")
    (finding,) = requests.summarize(GOOD).findings
    assert (finding.diagnosis, finding.task, finding.count) == (Diagnosis.PUBLISHED_BEFORE_COMMIT, "charge", 2)
