"""`--severity high` lets trials stand in for others. The truth is the proof that makes them all, and the sinks.

It checks on generated tasks that no harmful overlap is skipped. With `--live`, it takes `SEEDS`.
"""

import random
from itertools import combinations
from xml.etree import ElementTree as ET

import pytest

from celery_proof.diagnosis import history
from celery_proof.proof.shared_trials import is_claim_standing
from celery_proof.tests.support.races.cases import WORK, Case
from celery_proof.tests.support.races.deployment import deploy_races, prove_variant
from celery_proof.tests.support.recordings import mark_recorded
from experimento.exits import Exit
from experimento.journal.worker_records import read_workers
from tests.support.seeds import read_seeds

CHAIN = """
@app.task(name="first", acks_late=False)
def first(job):
    second.delay(job)

@app.task(name="second", acks_late=False)
def second(job):
    post(job, "call")
    late.delay(job)

@app.task(name="late")
def late(job):
    send_mail(job)
"""
TICK = """
@app.task(name="{name}")
def {name}():
    sql = postgresql
    for job in sql("SELECT id FROM jobs WHERE task = '{name}' AND NOT done"):
        if {claim}:
            {name}_child.delay(job)

@app.task(name="{name}_child")
def {name}_child(job):
    sql = postgresql
    {steps}
"""
CLAIMS = [  # how a tick takes a job, and what ends that claim
    (
        'sql("UPDATE jobs SET is_busy = TRUE WHERE id = :job AND NOT is_busy", job)',
        'sql("UPDATE jobs SET is_busy = FALSE WHERE id = :job", job)',
    ),
    ('sql("INSERT INTO claims VALUES (:job) ON CONFLICT DO NOTHING", job)', 'sql("DELETE FROM claims")'),
    ('store.set(f"lock:{job}", 1, 600, nx=True)', 'store.delete(f"lock:{job}")'),
    (  # another column makes the job due again
        'sql("UPDATE jobs SET is_busy = TRUE WHERE id = :job AND (NOT is_busy OR credit = 1)", job)',
        'sql("UPDATE jobs SET credit = 1 WHERE id = :job", job)',
    ),
]
MARK = 'sql("UPDATE jobs SET done = TRUE WHERE id = :job", job)'
SEEDS = read_seeds("0-7")


def make_tick(name, claim, work, release_position):
    """Return the case and the source of a tick whose child ends the claim before one of its steps, or last."""
    taking, release = claim
    steps = [*(WORK[label] for label in work), MARK]
    steps.insert(release_position, release)
    case = Case(name, "tick_checks", work=tuple(work), trigger="child", database="postgresql")
    return case, TICK.format(name=name, claim=taking, steps="\n    ".join(steps))


def draw_tick(seed):
    chance = random.Random(seed)
    work = chance.sample(["mail", "call", "insert", "increment", "push"], 3)
    return make_tick(f"claim_{seed}", CLAIMS[seed % len(CLAIMS)], work, chance.randint(1, 4))


EARLY_RELEASE, EARLY_RELEASE_SOURCE = make_tick("early_release", CLAIMS[0], ["mail", "insert"], 2)


@pytest.fixture(scope="module")
def races(tmp_path_factory):
    sources = [CHAIN, EARLY_RELEASE_SOURCE, *(draw_tick(seed)[1] for seed in SEEDS)]
    with deploy_races(tmp_path_factory.mktemp("shared"), sources) as races:
        yield races


def deploy_chain(races, keys=""):
    """Return each task's deploy, and how many workers the proof started."""
    lives = len(read_workers([races.folder / "journal"]))
    races.allow_kills(keys)
    races.diagnose_case(Case("first", "none"), "--prove", "--severity", "high", "--no-errors")
    rows = {row.point.task: row for row in races.report.crashes if row.point.step == "running"}
    return rows, len(read_workers([races.folder / "journal"])) - lives


def test_brief_tasks_with_the_same_settings_share_a_deploy_and_keep_their_cases(races):
    rows, starts = deploy_chain(races)

    assert starts == 2, races.output
    assert [row.shared_with for row in rows.values()] == [None, rows["first"].point, None]
    assert races.count_work(Case("first", "none"), rows["second"].request) == {"call": 1, "mail": 1}
    (junit,) = races.folder.glob(f"runs/*/{history.JUNIT}")
    cases = {case.get("name"): case.findtext("system-out") for case in ET.parse(junit).iter("testcase")}  # noqa: S314
    assert "shares the trial of first · running · deploy" in cases["second · running · deploy"]
    assert "shares the trial of first" in junit.with_name(history.PAGE).read_text()
    assert "A deploy during each brief task" in races.output


def test_each_task_is_deployed_if_the_first_deploy_cuts_its_task_short(races):
    rows, starts = deploy_chain(races, 'sigterm = "all"\n')

    assert starts == 3, races.output
    assert all(rows[task].findings and not rows[task].shared_with for task in ("first", "second"))


def test_a_childs_holds_share_a_trial_until_it_ends_the_claim(races):
    assert races.overlap(EARLY_RELEASE, "--severity", "high") == Exit.NOT_MET, races.output

    reserved, *under_claim, released = (row for row in races.report.overlap_rows if row.point.task.endswith("_child"))
    assert len(under_claim) == 3
    assert under_claim[0].shared_with == reserved.point
    assert not any(row.findings for row in (reserved, *under_claim))
    assert (released.shared_with, released.outcome) == (None, "effect_twice")
    assert races.count_work(EARLY_RELEASE, released.request)["mail"] == 2


@pytest.mark.parametrize("seed", mark_recorded(SEEDS))
def test_no_hold_that_could_be_skipped_does_harm_when_it_is_made(request, seed):
    case, _source = draw_tick(seed)
    result = prove_variant(request, "overlap", case, "--overlaps")
    assert not any(row.shared_with for row in result.report.crashes)

    rows = [row for row in result.report.overlap_rows if row.point.rival == "tick"]
    trials = {trial.point: trial for trial in result.proof.trials}
    pairs = [(trials[row.point], later) for row, later in combinations(rows, 2) if row.is_flawless]
    skippable = [later for trial, later in pairs if is_claim_standing(trial, later.point, result.proof.usual)]
    assert skippable
    assert all(row.is_flawless and row.request not in result.truth["harmed"] for row in skippable)
