"""Judge two runs at once: on made-up trials, and on recorded ones against what their jobs really got."""

from dataclasses import replace

import pytest

from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import Overlap
from celery_proof.proof.model.points import Rival
from celery_proof.proof.model.row import SecondRun
from celery_proof.tests.support.recordings import list_recordings, load_recording
from celery_proof.tests.support.trials import call, make_trial
from experimento.causes.trials import Trial

MAIL = call("mail", "smtp.test:25")
CHARGE = call("http", "POST bank.test/charges")
WITHOUT_SINK = ("unseen", "unseen_once", "logged_skip", "payment")  # test_overlaps.py has their results


def judge_overlap(effect, *, together, in_sequence, second_run=SecondRun.ENDED, failure="", **fields):
    """Return the row of a task with one effect, given how often two runs have it at once and in sequence."""
    evidence, usual = make_trial([effect], [effect] * together, Trial.OVERLAP, failure=failure)
    sequence, _usual = make_trial([effect], [effect] * in_sequence)
    crash = replace(evidence.crash, point=replace(evidence.point, rival=Rival.REQUEST))
    overlap = Overlap(sequence.observation, second_run, **fields)
    return judge_trial(replace(evidence, crash=crash, overlap=overlap), usual)


@pytest.mark.parametrize(
    ("together", "in_sequence", "fields", "outcome"),
    [
        (1, 1, {}, "once"),
        (2, 1, {}, "effect_twice"),
        (0, 1, {}, "lost"),  # each run leaves the work to the other
        (2, 2, {}, "once"),  # it always sends
        (1, 2, {}, "once"),  # a lock turns the second run away
        (1, 1, {"failure": "IntegrityError"}, "noted"),
        (2, 1, {"limit": "`lock:*` (1 s)"}, "unknown"),  # the hold itself may have let the second run in
        (1, 1, {"limit": "`lock:*` (1 s)"}, "once"),
        (1, 1, {"second_run": SecondRun.CUT_SHORT}, "unknown"),
        (2, 1, {"second_run": SecondRun.CUT_SHORT}, "effect_twice"),
    ],
)
def test_two_runs_may_do_what_one_does_or_what_two_do_in_sequence(together, in_sequence, fields, outcome):
    row = judge_overlap(MAIL, together=together, in_sequence=in_sequence, **fields)

    assert row.outcome == outcome
    assert row.overlap.repeats_in_sequence == (in_sequence == 2)


@pytest.mark.parametrize("in_baselines", [1, 2])
@pytest.mark.parametrize(
    ("together", "in_sequence", "outcome"),
    [
        (2, 1, "effect_twice"),
        (1, 1, "once"),
        (2, 2, "once"),  # it always sends
        (1, 2, "once"),  # a lock turns the second copy away
    ],
)
def test_two_copies_are_judged_whether_or_not_they_raced_in_the_baselines(in_baselines, together, in_sequence, outcome):
    evidence, usual = make_trial([MAIL] * in_baselines, [MAIL] * together, Trial.COPY_OVERLAP)
    sequence, single = make_trial([MAIL], [MAIL] * in_sequence)
    crash = replace(evidence.crash, point=replace(evidence.point, rival=Rival.COPY))
    overlap = Overlap(sequence.observation, SecondRun.ENDED, one_run=single.last.observation)

    assert judge_trial(replace(evidence, crash=crash, overlap=overlap), usual).outcome == outcome


@pytest.mark.parametrize(
    ("effect", "fields", "remedy"),
    [
        (MAIL, {}, "lock_before_check"),
        (MAIL, {"guard": "tasks.py:3"}, "lock_atomically"),
        (CHARGE, {"guard": "tasks.py:3"}, "send_idempotency_key"),
        (CHARGE, {"foreign_release": "tasks.py:9"}, "release_own_lock"),
    ],
)
def test_the_remedy_fits_the_way_in_which_both_runs_got_through(effect, fields, remedy):
    (finding,) = judge_overlap(effect, together=2, in_sequence=1, **fields).findings

    assert finding.remedy.value == remedy


@pytest.mark.parametrize("name", [name for name in list_recordings("races/overlap") if not name.endswith(WITHOUT_SINK)])
def test_every_recorded_overlap_is_judged_as_its_job_shows(tmp_path, name):
    recording = load_recording(name, tmp_path)
    rows = [judge_trial(trial, recording.proof.usual) for trial in recording.proof.trials]

    assert rows
    assert [row.request for row in rows if row.findings] == recording.truth["harmed"]
    assert not any(row.is_undecided for row in rows)
