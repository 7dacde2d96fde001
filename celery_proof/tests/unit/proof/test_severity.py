"""What a fault takes, what its harm leaves, and which effects look like bookkeeping."""

from dataclasses import replace

import pytest

from celery_accounting.effects.parts import FAILURE
from celery_accounting.effects.record import WORKER_LOST_RUN, Action, Operation
from celery_accounting.event import Event
from celery_accounting.faults import Fault, FaultEvent, FaultEventKind
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.gaps import GapFinder
from celery_proof.proof.judge.held_claims import blame_held_locks
from celery_proof.proof.judge.model import TrialVerdict
from celery_proof.proof.judge.occasion import can_be_high, find_occasion
from celery_proof.proof.judge.verdict import CRASH_POLICY, analyze, judge_trial
from celery_proof.proof.model.evidence import Evidence, Observation
from celery_proof.proof.model.harm import Harm, HarmKind
from celery_proof.proof.model.points import CrashPoint, NextEffect
from celery_proof.proof.model.steps import CrashStep
from celery_proof.tests.support.recordings import list_recordings, load_recording
from celery_proof.tests.support.trials import TASK, call, insert, make_trial, update
from experimento.causes.duplicates import ACCEPT_REPEAT, NOT_IDEMPOTENT
from experimento.causes.trials import Trial
from experimento.journal.deliveries import Delivery

MAIL = call("mail", "smtp:25", line=1)
CHARGE = call("http", "POST bank.test/charges", line=2)
ROW = insert("orders", "a", line=3)
LOG = insert("log", "b", line=4)._replace(follows_query=True)
TRACKING = insert("runs", "c", line=5)._replace(is_in_receiver=True)
PUBLICATION = call("publish", "next", line=6)
STARTED = update("jobs", "state", 0, 5, line=7)._replace(action=Action.SET)
DONE = update("jobs", "state", 5, 9, line=8)._replace(action=Action.SET)
STARTED_KEY = call("redis", "SET state", Action.SET, line=7, values={"": ["started"]})
DONE_KEY = call("redis", "SET state", Action.SET, line=8, values={"": ["done"]})
FIRST_TRY, SECOND_TRY = (update("jobs", "tries", number, number + 1, line=12) for number in (0, 1))
FIRST_SALE, SECOND_SALE = (update("jobs", "sold", number, number + 1, line=12) for number in (0, 1))


def time_run(*steps):
    """Return a baseline whose task has these effects, with a pause of so many seconds for each number."""
    now = 0
    operations = []
    for number, step in enumerate(steps, start=1):
        now += int(step * 1e6) if isinstance(step, float) else 1_000
        if not isinstance(step, float):
            operations += [Operation("p", number, now, has_ended, [step], TASK, TASK) for has_ended in (False, True)]
    times = {"started": 0, "finished": now}
    events = [Event("1", "p", "1", str(time), kind, TASK, "", "", "", TASK, "") for kind, time in times.items()]
    return Baseline(Observation(operations, events, {TASK: TASK}), frozenset())


def make_usual(*baselines):
    return UsualRequest(baselines, frozenset([TASK]))


def make_point(effect, fault=None, occurrence=1):
    if isinstance(effect, CrashStep):
        return CrashPoint(TASK, effect, Trial.WORKER_KILL)
    gap = NextEffect(effect.kind, effect.target, effect.where, effect.site, occurrence)
    return CrashPoint(TASK, CrashStep.EFFECT, Trial.TASK_ERROR if fault else Trial.CHILD_KILL, effect=gap, fault=fault)


@pytest.mark.parametrize(
    ("effects", "fault", "occasion"),
    [
        ([ROW, MAIL], Fault.ANSWER_LOST, "outside_call"),
        ([MAIL], Fault.TIME_LIMIT, "time_limit"),
        ([ROW], Fault.ANSWER_LOST, "own_answer"),
        ([PUBLICATION], Fault.ANSWER_LOST, "own_answer"),
        ([ROW, PUBLICATION], Fault.REFUSED, "outage"),
        ([MAIL, ROW], Fault.REFUSED, "outage"),  # nothing needed the database before the mail
        ([TRACKING, MAIL, ROW], Fault.REFUSED, "outage"),  # Celery ignores a receiver's error
        ([MAIL, LOG], Fault.REFUSED, "midway"),  # a query would have failed first
        ([LOG], Fault.REFUSED, "outage"),  # and here that would have left the same
        ([ROW, LOG], Fault.REFUSED, "midway"),
        ([ROW, 2.0, LOG], Fault.REFUSED, "outage"),  # it can go down at any time during the work
        ([2.0, ROW, LOG], Fault.REFUSED, "midway"),
    ],
)
def test_an_error_of_the_last_effect_is_rated_by_what_it_takes(effects, fault, occasion):
    assert find_occasion(make_point(effects[-1], fault), make_usual(time_run(*effects))) == occasion


@pytest.mark.parametrize(
    ("steps", "high_places"),
    [
        ([ROW, MAIL], []),
        ([ROW, 0.3, MAIL], []),
        ([2.0, ROW, MAIL], [CrashStep.STARTED]),
        ([ROW, 2.0, MAIL], [MAIL]),
        ([ROW, MAIL, 2.0], [CrashStep.FINISHED]),
        ([0.3, ROW, 0.8, MAIL], [CrashStep.STARTED, MAIL]),
        ([9.0, ROW, 0.6, MAIL], [CrashStep.STARTED, MAIL]),
    ],
)
def test_only_a_crash_in_a_long_stretch_can_be_high(steps, high_places):
    places = [CrashStep.RESERVED, CrashStep.STARTED, MAIL, CrashStep.FINISHED, CrashStep.STORED]
    usual = make_usual(time_run(*steps))
    assert [place for place in places if can_be_high(make_point(place), usual)] == high_places


LOCK = call("redis", "SET lock:*", Action.SET, line=9)
PROGRESS = call("redis", "SET progress:*", Action.SET, line=11)
UNLOCK = call("redis", "DEL lock:*", Action.REMOVE, line=10)._replace(item=LOCK.item)


@pytest.mark.parametrize(
    ("effects", "tried"),
    [
        ([STARTED, LOG, DONE], [STARTED, LOG]),
        ([LOCK, LOG, UNLOCK], [LOCK, LOG]),
        ([STARTED, DONE, LOG], [STARTED]),
        ([LOCK, LOG], [LOCK]),  # a mark, which stays
        ([ROW, PROGRESS, LOG, PROGRESS], [ROW, PROGRESS, PROGRESS]),
    ],
)
def test_a_write_between_a_claim_and_its_release_is_always_made_to_fail(effects, tried):
    usual = make_usual(time_run(*effects))
    assert [effect for effect in effects if can_be_high(make_point(effect, Fault.REFUSED), usual)] == tried


@pytest.mark.parametrize("kind", [FaultEventKind.RAISED, FaultEventKind.CALLBACK_RAISED])
@pytest.mark.parametrize(
    ("handler", "error", "severity"),
    [
        ("", "psycopg.OperationalError", "high"),
        ("tasks.py:20", "NameError", "high"),
        ("tasks.py:20", "sqlalchemy.exc.PendingRollbackError", "high"),  # any error of the database leads to it
        ("tasks.py:20", "django.db.utils.InterfaceError", "low"),
    ],
)
def test_a_stuck_claim_is_low_only_if_its_handler_met_the_broken_connection(kind, handler, error, severity):
    evidence, usual = make_trial([STARTED, LOG, DONE], [STARTED], Trial.TASK_ERROR, failure="Error")
    events = [FaultEvent("", kind, detail=error), FaultEvent("", FaultEventKind.HANDLER_FAILED, detail=handler)]
    crash = replace(evidence.crash, point=make_point(LOG, Fault.REFUSED))
    evidence = replace(evidence, crash=crash, fault_log=[*evidence.fault_log, *events], rerun=evidence.observation)

    row = judge_trial(evidence, usual)
    assert (row.error.outcome, row.diagnoses[0]["severity"]) == ("stuck", severity)


@pytest.mark.parametrize(("effects", "severity"), [([STARTED, LOG, DONE], "high"), ([STARTED, DONE, LOG], "low")])
def test_a_request_that_never_ends_after_an_error_under_its_claim_may_be_high(effects, severity):
    evidence, usual = make_trial(effects, [STARTED], Trial.TASK_ERROR)
    crash = replace(evidence.crash, point=make_point(LOG, Fault.REFUSED))

    row = judge_trial(Evidence(crash, "request", has_ended=False), usual)

    assert (row.is_undecided or row.is_unexamined, row.doubt_rating.severity) == (True, severity)


def test_a_loop_of_quick_turns_is_one_long_stretch():
    usual = make_usual(time_run(*[MAIL, ROW, 0.02] * 50))
    assert can_be_high(make_point(MAIL, occurrence=50), usual)
    assert not can_be_high(make_point(ROW, occurrence=50), usual)


@pytest.mark.parametrize(
    ("effect", "occasion"), [(MAIL, "batch_crash"), (PUBLICATION, "batch_crash"), (ROW, "brief_crash")]
)
def test_a_crash_between_two_messages_of_a_loop_is_common_however_quick_the_test_is(effect, occasion):
    usual = make_usual(time_run(LOG, effect, effect))
    assert find_occasion(make_point(effect, occurrence=2), usual) == occasion
    assert not can_be_high(make_point(effect), usual)


def test_one_slow_request_makes_no_stretch_long():
    assert not can_be_high(make_point(MAIL), make_usual(time_run(ROW, MAIL), time_run(ROW, 2.0, MAIL)))


def test_every_fault_is_tried_around_a_payment_and_without_recorded_effects():
    for point in (make_point(LOG), make_point(LOG, Fault.ANSWER_LOST), make_point(CrashStep.STORED)):
        assert can_be_high(point, make_usual(time_run(CHARGE, LOG)))
        assert can_be_high(point, None)
        assert not can_be_high(point, make_usual(time_run(call("http", "POST a.test/discard"), LOG)))


@pytest.mark.parametrize(
    ("usual_effects", "effects", "trial", "failure", "rating"),
    [
        ([CHARGE, LOG], [CHARGE, CHARGE, LOG], Trial.CHILD_KILL, "", "high payment"),
        ([CHARGE, LOG], [CHARGE], Trial.WEB_ERROR, "HTTP 500", "high payment"),
        ([CHARGE, ROW, LOG], [CHARGE, ROW], Trial.TASK_ERROR, "Error", "low loss"),  # the payment is recorded
        ([MAIL, LOG], [MAIL, MAIL, LOG], Trial.CHILD_KILL, "", "low repeat"),
        ([MAIL, LOG], [MAIL, MAIL, LOG], Trial.DEPLOY, "", "high repeat"),
        ([ROW, MAIL], [ROW], Trial.WEB_ERROR, "HTTP 500", "low seen"),
        ([ROW, MAIL], [ROW], Trial.WEB_ERROR, "", "high loss"),
        ([ROW, MAIL], [ROW], Trial.TASK_ERROR, "Error", "high loss"),
        ([MAIL, TRACKING], [MAIL], Trial.TASK_ERROR, "", "low bookkeeping"),
        ([FIRST_TRY, MAIL], [FIRST_TRY, SECOND_TRY, MAIL], Trial.DEPLOY, "", "low bookkeeping"),
        ([FIRST_SALE, MAIL], [FIRST_SALE, SECOND_SALE, MAIL], Trial.DEPLOY, "", "high repeat"),
        ([STARTED_KEY, DONE_KEY], [DONE_KEY], Trial.DEPLOY, "", "low replaced"),
        ([STARTED, DONE], [STARTED], Trial.DEPLOY, "", "high loss"),
    ],
)
def test_a_harm_is_rated_by_what_it_leaves(usual_effects, effects, trial, failure, rating):
    (harm,) = judge_trial(*make_trial(usual_effects, effects, trial, failure=failure)).diagnoses
    assert f"{harm['severity']} {harm['leaves']}" == rating


@pytest.mark.parametrize(("row", "leaves"), [("jobs", "handled"), ("errors", "loss")])
def test_the_handler_of_a_dead_pool_process_must_mark_a_row_of_the_request(row, leaves):
    mark = STARTED._replace(changes=[STARTED.changes[0]._replace(row=row, parts={FAILURE: "failed"})])
    evidence, usual = make_trial([STARTED, DONE], [STARTED])
    handler = Operation("main", 1, 0, True, [mark], TASK, TASK, WORKER_LOST_RUN)
    observation = replace(evidence.observation, after_worker_lost=[handler])
    evidence = replace(evidence, crash=replace(evidence.crash, task=TASK), observation=observation)
    assert [harm["leaves"] for harm in judge_trial(evidence, usual).diagnoses] == [leaves]


@pytest.mark.parametrize(("is_released", "remedy"), [(False, "outlast_lock"), (True, "accept_repeat")])
def test_a_second_run_that_fails_behind_the_lock_of_the_first_is_told_about_that_lock(is_released, remedy):
    evidence, usual = make_trial([LOCK, LOG, UNLOCK], [LOCK, UNLOCK] if is_released else [LOCK])
    failure = Harm.blame(HarmKind.FAILED, evidence.point, NOT_IDEMPOTENT.blame(remedy=ACCEPT_REPEAT))
    verdict = blame_held_locks(TrialVerdict(HarmKind.FAILED, [failure]), analyze(evidence, CRASH_POLICY, usual), usual)
    assert [harm.remedy.value for harm in verdict.harms] == [remedy]


def test_an_unseen_write_may_be_what_records_a_payment():
    row = judge_trial(*make_trial([CHARGE, call("driver", "psycopg", line=9), MAIL], [CHARGE], Trial.CHILD_KILL))
    assert "payment" in [harm["leaves"] for harm in row.diagnoses]


@pytest.mark.parametrize(
    ("effects", "entries"),
    [
        ([TRACKING, ROW], ["sql runs"]),
        ([TRACKING, insert("runs", "d")], []),  # the entry would also hide the task's own write
        ([MAIL._replace(is_in_receiver=True)], []),
        ([call("file", "data/media.lock"), call("file", "a.pdf", line=2)], ["file data/media.lock"]),
        ([call("redis", "PUBLISH jobs", line=line) for line in (1, 2)], ["redis PUBLISH jobs"]),
        ([call("redis", "PUBLISH jobs")], []),
        ([insert("mail_log", str(line), line=line) for line in (1, 2)], ["sql mail_log"]),
        ([insert("catalog", str(line), line=line) for line in (1, 2)], []),
        ([insert("payment_log", "a")], []),
        ([call("redis", "SET progress:*"), call("redis", "SET in_progress:*", line=2)], ["redis SET progress:*"]),
        ([update("events", "last_ticket_id", 1, 2)], ["sql events"]),
        ([update("events", "tickets_sold", 1, 2)], []),
    ],
)
def test_likely_bookkeeping_gets_its_entries_of_ignore_effects(effects, entries):
    assert make_usual(time_run(*effects)).bookkeeping == entries


def test_a_cursor_that_is_assigned_the_next_id_is_no_serial_number():
    increment = update("cursors", "last_id", 1, 2)
    assignment = increment._replace(changes=[increment.changes[0]._replace(steps={"last_id": "one"})])
    assert make_usual(time_run(assignment)).bookkeeping == []


def test_an_index_that_merges_older_files_now_and_then_repeats_and_loses_nothing():
    def commit(written, removed):
        writes = [call("file", "index/*", Action.SET)._replace(item=name) for name in written]
        return writes + [call("file", "index/*", Action.REMOVE)._replace(item=name) for name in removed]

    plain = commit("a", "x")
    merging = commit("a", "xyz")
    assert judge_trial(*make_trial(plain, merging)).outcome == "once"
    assert judge_trial(*make_trial(merging, plain)).outcome == "once"
    assert judge_trial(*make_trial(plain, commit("ab", "x"))).outcome == "effect_twice"
    assert judge_trial(*make_trial(commit("", "xy"), commit("", "x"))).outcome == "lost"


def test_a_tick_that_only_writes_its_lock_file_lacks_work():
    lock = call("file", "mail.lock", line=9)
    assert replace(make_usual(time_run(lock)), needs_work=True).lacks_work
    assert not replace(make_usual(time_run(lock, MAIL)), needs_work=True).lacks_work


def test_two_writes_without_a_lock_are_told_to_share_a_transaction():
    def advise(*effects):
        row = judge_trial(*make_trial(effects, effects[:-1], Trial.TASK_ERROR, failure="Error"))
        return row.findings[0].remedy.value

    assert advise(STARTED, DONE) == "one_transaction"
    assert advise(STARTED, MAIL, DONE) != "one_transaction"


@pytest.mark.parametrize(
    ("between", "failed", "later", "fault", "remedy"),
    [
        ([], DONE, [], Fault.REFUSED, "one_transaction"),
        ([], DONE, [MAIL], Fault.REFUSED, "one_transaction"),  # what follows can stay outside it
        ([], DONE, [], Fault.ANSWER_LOST, "unique_key"),  # the whole transaction would be repeated
        ([MAIL], DONE, [], Fault.REFUSED, "unique_key"),  # it would stay open during the mail
        ([], MAIL, [], Fault.REFUSED, "unique_key"),
    ],
)
def test_a_retry_that_repeats_rows_is_told_to_use_a_transaction_if_that_helps(between, failed, later, fault, remedy):
    first_run = [ROW, *between]
    retry = [insert("orders", "b", line=3), *between, failed, *later]
    evidence, usual = make_trial([*first_run, failed, *later], [*first_run, *retry], Trial.TASK_ERROR)
    gap = NextEffect(failed.kind, failed.target, failed.where, failed.site)
    crash = replace(evidence.crash, point=replace(evidence.point, effect=gap, fault=fault))
    row = judge_trial(replace(evidence, crash=crash), usual)
    assert row.findings[0].remedy.value == remedy


def test_a_lock_in_the_cache_that_is_released_leaves_nothing_half_done():
    take = call("redis", "SET lock:*", Action.SET, line=9)
    release = call("redis", "DEL lock:*", Action.CACHE, line=10)._replace(item=take.item)
    for effects, outcome in (([take, release], "failed"), ([take], "half_done")):
        row = judge_trial(*make_trial([take, MAIL, release], effects, Trial.TASK_ERROR, failure="Error"))
        assert row.error.outcome == outcome


def test_a_lock_without_an_expiry_is_held_at_every_gap_until_its_release():
    take = call("redis", "SET lock:*", Action.SET, line=9)
    release = call("redis", "DEL lock:*", Action.REMOVE, line=10)._replace(item=take.item)
    gaps = GapFinder(make_usual(time_run(TRACKING, take, ROW, release, MAIL))).list_task_gaps(Delivery(TASK, TASK))
    assert [gap.follows_lock for gap in gaps] == [False, True, True, False]


@pytest.mark.parametrize("name", list_recordings())
def test_no_fault_that_is_left_out_has_a_high_result(tmp_path, name):
    proof = load_recording(name, tmp_path).proof
    for evidence in proof.trials:
        if not can_be_high(replace(evidence.point, is_permanent=False), proof.usual):
            row = judge_trial(evidence, proof.usual)
            # A publication before its commit is observed without any fault.
            assert all(harm["severity"] == "low" or harm["leaves"] == "early_publication" for harm in row.diagnoses)
            assert not row.is_undecided or row.doubt_rating.severity == "low"


def test_a_reserved_message_that_can_expire_is_crashed_however_brief_its_task():
    baseline = time_run(MAIL)
    point = make_point(CrashStep.RESERVED)
    assert not can_be_high(point, make_usual(baseline))
    baseline.observation.events.append(baseline.observation.events[0]._replace(kind="expires"))
    assert can_be_high(point, make_usual(baseline))


@pytest.mark.parametrize("link", ["none", "publication", "chord"])
def test_only_a_task_that_follows_from_a_payment_records_it(link):
    observation = time_run(CHARGE, *[PUBLICATION] * (link == "publication")).observation
    observation.own_tasks["id"] = "next"
    observation.operations.append(Operation("p", 9, 10**6, True, [ROW], "id", "next"))
    if link == "chord":
        observation.events.append(observation.events[0]._replace(kind="expects"))
        observation.own_tasks["last"] = "member"
        observation.operations.append(
            Operation("p", 8, 10**5, True, [PUBLICATION._replace(stack=())], "last", "member")
        )
    usual = UsualRequest([Baseline(observation, frozenset())], frozenset([TASK, "next"]))
    assert can_be_high(replace(make_point(ROW), task="next"), usual) is (link != "none")
