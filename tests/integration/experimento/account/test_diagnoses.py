"""Each defect of a real application gets its diagnosis and no other, and the advised change removes the finding."""

import shutil
import signal
import time
from functools import partial

import pytest

from experimento.account.collect import AccountQuery, wait_for_account
from experimento.account.outcomes import Outcome
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.findings import describe_finding, diagnose
from experimento.journal.reader import Journals
from tests.support.flawed import flawed as deploy
from tests.support.rabbitmq import rabbitmq
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended
flawed = partial(deploy, forked=True)
EARLY = {"task_acks_late": False, "task_reject_on_worker_lost": False}
BLOCKED = "work.delay(gate='gate')"


def visibility(seconds):
    return {"broker_transport_options": {"visibility_timeout": seconds}}


def only_finding(app, diagnosis, remedy, outcome=None, count=1):
    """Wait until the account has this finding and no other, and return it. None matches any value."""
    seen = []

    def is_diagnosed():
        seen[:] = diagnose(app.account())
        summaries = [(each.diagnosis, remedy and each.remedy, outcome and each.outcome, each.count) for each in seen]
        return summaries == [(diagnosis, remedy, outcome, count)]

    try:
        wait_until(is_diagnosed, 20, step=0.2)
    except AssertionError:
        pytest.fail(f"{seen}\n{app.account().endings}")
    assert all(describe_finding(seen[0])["text"].values())
    return seen[0]


def codes(finding):
    return [fact.code for fact in finding.evidence]


def assert_sound(app, ids):
    """Wait until these requests are done, and check that they have no finding."""
    wait_until(lambda: app.account(ids).count(Outcome.DONE, Outcome.STARTED_TWICE) == len(ids), 30, step=0.2)
    assert diagnose(app.account(ids)) == []


def kill_while_running(app):
    worker, started = app.start_worker(), len(app.events("started"))
    ids = app.publish(BLOCKED)
    app.wait_for("started", started + 1)
    if not app.config.get("task_acks_late", True):
        app.wait_until_acknowledged()
    app.kill(worker)
    return ids


def test_a_sound_application_has_no_finding_at_work_or_after_it(tmp_path):
    with flawed(tmp_path) as app:
        worker = app.start_worker()
        ids = app.publish(
            f"[work.apply_async(countdown=1), chord([part.s(), part.s()])(work.s()), *({BLOCKED} for _ in range(12))]"
        )
        wait_until(lambda: sum(event.name == "work" for event in app.events("started")) >= 2, 30)
        # A single snapshot may miss a message that a worker is taking.
        busy = wait_until(lambda: not (now := app.account()).count(Outcome.LOST, Outcome.INCOMPLETE) and now, 30)
        assert busy.count(Outcome.UNDER_WAY) >= 12
        assert diagnose(busy) == []
        app.open_gate()
        assert_sound(app, ids)
        worker.terminate()
        worker.wait()
        assert diagnose(app.account()) == []


def test_early_acknowledgement(tmp_path):
    with flawed(tmp_path, **EARLY) as app:
        ids = kill_while_running(app)
        finding = only_finding(app, Diagnosis.EARLY_ACK, Remedy.LATE_ACK_AND_REJECT, "lost")
        assert (finding.task, list(finding.requests), codes(finding)) == ("work", ids, ["acked_early", "worker_killed"])

        app.config = {}
        ids = kill_while_running(app)
        app.open_gate()
        app.config = visibility(600)
        app.age_deliveries(900)
        app.start_worker()
        assert_sound(app, ids)


def test_a_killed_pool_child(tmp_path):
    with flawed(tmp_path, task_reject_on_worker_lost=False) as app:
        worker = app.start_worker()
        app.publish(BLOCKED)
        app.wait_for("started")
        app.kill_child()
        assert "acked_when_lost" in codes(only_finding(app, Diagnosis.KILLED_CHILD, Remedy.REJECT_ON_LOST, "failed"))

        app.stop(worker)
        app.config = {}
        app.start_worker()
        ids = app.publish(BLOCKED)
        app.wait_for("started", 2)
        app.kill_child()
        app.open_gate()
        assert_sound(app, ids)


AFTER_THE_RESULT = ["task_success", "task_postrun"]  # before the journal's entry, and after it


def assert_done_once(app, worker, ids):
    app.stop(worker)  # it writes no further line
    assert app.effects() == dict.fromkeys(ids, 1)
    assert [event.task for event in app.events("finished")] == ids
    assert [ending.fate for ending in app.account().endings.values()] == [Outcome.DONE]


@pytest.mark.parametrize("signal_name", AFTER_THE_RESULT)
@pytest.mark.parametrize("config", [EARLY, {}], ids=["early", "late"])
def test_a_pool_child_that_is_killed_after_storing_its_result_has_done_its_task(tmp_path, config, signal_name):
    with flawed(tmp_path, **config) as app:
        worker = app.start_worker(DIE_AT=signal_name)
        ids = app.publish("work.delay()")
        wait_until(lambda: "succeeded before the worker was lost" in (tmp_path / "w1.log").read_text(), 20)
        assert_done_once(app, worker, ids)


def test_the_account_waits_for_a_worker_that_has_not_noticed_its_dead_child(tmp_path):
    with flawed(tmp_path, **EARLY) as app:
        worker = app.start_worker(DIE_AT="task_success")
        (request,) = app.publish(BLOCKED)
        app.wait_for("started")
        app.wait_until_acknowledged()
        worker.send_signal(signal.SIGSTOP)
        app.open_gate()
        wait_until(lambda: app.account().count(Outcome.LOST), 20, step=0.2)
        snapshots = []

        def resume_after_two_snapshots(snapshot):
            snapshots.append(snapshot)
            if len(snapshots) == 2:  # enough to confirm any other loss
                worker.send_signal(signal.SIGCONT)
                app.wait_for("finished")

        account = wait_for_account(Journals((app.journal,)), AccountQuery(app.url), waiting=resume_after_two_snapshots)
        assert account.endings[request].fate is Outcome.DONE


@pytest.mark.parametrize("signal_name", AFTER_THE_RESULT)
def test_a_redelivery_that_is_skipped_for_its_stored_result_is_done(tmp_path, signal_name):
    with flawed(tmp_path, worker_deduplicate_successful_tasks=True) as app:
        killed = app.start_worker("--pool=solo", DIE_AT=signal_name)
        ids = app.publish("work.delay()")
        killed.wait(100)
        app.age_deliveries(7200)
        worker = app.start_worker()
        app.wait_for("received", 2)
        app.wait_until_acknowledged()
        assert_done_once(app, worker, ids)


def test_a_redelivery_that_is_skipped_while_the_first_run_is_ending_is_no_repeat(tmp_path):
    with flawed(tmp_path, worker_deduplicate_successful_tasks=True) as app:
        app.start_worker()
        ids = app.publish("linger.delay()")
        wait_until(lambda: app.client.exists(f"celery-task-meta-{ids[0]}"), 20)
        app.age_deliveries(7200)
        app.wait_for("finished")
        app.open_gate()
        app.wait_for("finished", 2)
        assert app.effects() == dict.fromkeys(ids, 1)
        assert_sound(app, ids)


def test_a_chord_whose_member_is_killed_after_storing_its_result_loses_its_body(tmp_path):
    with flawed(tmp_path) as app:
        app.start_worker(DIE_AT="chord")
        app.publish("chord([part.s(), part.s()])(work.s())")
        app.wait_for("finished", 2)
        only_finding(app, Diagnosis.KILLED_CHILD, Remedy.FIX_CRASH, "lost")
        assert not app.effects()


def test_messages_held_until_the_visibility_timeout(tmp_path):
    with flawed(tmp_path) as app:
        before = time.time()
        ids = kill_while_running(app)
        after = time.time()
        finding = only_finding(app, Diagnosis.HELD, Remedy.SHORTER_VISIBILITY, "under_way")
        (returns,) = (fact.values for fact in finding.evidence if fact.code == "returns")
        assert before + 3600 <= returns["until"] <= after + 3600

        app.open_gate()
        app.config = visibility(600)
        app.age_deliveries(900)
        app.start_worker()
        assert_sound(app, ids)


def test_an_eta_beyond_the_visibility_timeout(tmp_path):
    with flawed(tmp_path, **EARLY, **visibility(1)) as app:
        worker = app.start_worker()
        app.publish("work.apply_async(countdown=3600)")
        only_finding(app, Diagnosis.ETA_BEYOND_TIMEOUT, Remedy.VISIBILITY_ABOVE_ETA, "under_way")
        app.wait_for("received", 2)
        finding = only_finding(app, Diagnosis.ETA_BEYOND_TIMEOUT, Remedy.VISIBILITY_ABOVE_ETA, "under_way")
        assert codes(finding) == ["eta_ahead", "deliveries"]

        app.stop(worker)
        app.config = EARLY | visibility(7200)
        app.start_worker()
        received = len(app.events("received"))
        ids = app.publish("work.apply_async(countdown=3600)")
        wait_until(lambda: any(event.task in ids for event in app.events("received")[received:]), 30)
        assert diagnose(app.account(ids)) == []
        assert_sound(app, app.publish("work.apply_async(countdown=2)"))


def test_a_run_beyond_the_visibility_timeout(tmp_path):
    with flawed(tmp_path, **visibility(4)) as app:
        worker = app.start_worker("--prefetch-multiplier", "1")
        (request,) = app.publish(BLOCKED)
        app.wait_for("started", 2)
        app.open_gate()
        wait_until(lambda: app.effects()[request] > 1, 30)
        finding = only_finding(app, Diagnosis.RUN_BEYOND_TIMEOUT, None, "effect_twice")
        assert finding.remedy in (Remedy.VISIBILITY_ABOVE_RUN, Remedy.VISIBILITY_ABOVE_WAIT)  # on a busy machine

        app.stop(worker)
        app.config = {}
        app.start_worker()
        assert_sound(app, app.publish("work.delay(seconds=5)"))


def test_a_crash_loop(tmp_path):
    with flawed(tmp_path) as app:
        worker = app.start_worker()
        app.publish("crash.delay()")
        only_finding(app, Diagnosis.CRASH_LOOP, Remedy.RETRY_ON_LOST)

        app.kill(worker)
        app.client.flushall()
        shutil.rmtree(app.journal)
        app.config = {"task_retry_on_worker_lost": True}
        app.config["task_annotations"] = {"*": {"default_retry_delay": 0, "max_retries": 1}}
        app.start_worker()
        app.publish("crash.delay()")
        only_finding(app, Diagnosis.KILLED_CHILD, Remedy.FIX_CRASH, "failed")  # the loop has ended, the crash has not
        app.open_gate("fixed")
        assert_sound(app, app.publish("crash.delay()"))


def test_a_chord_whose_header_outlasts_its_results(tmp_path):
    slow_chord = "chord([part.s(), part.s(gate='{}')])(work.s())"
    with flawed(tmp_path, result_expires=1) as app:
        worker = app.start_worker()
        app.publish(slow_chord.format("gate"))
        app.wait_for("finished")
        wait_until(lambda: not app.client.keys("celery-taskset-meta-*"), 10)
        time.sleep(1)  # the member's line is written after its result, so the journal shows a shorter pause
        app.open_gate()
        assert codes(only_finding(app, Diagnosis.CHORD_BODY_UNSENT, Remedy.LONGER_RESULTS, "lost")) == [
            "header_expired"
        ]

        app.stop(worker)
        app.config = {"result_expires": 3600}
        app.start_worker()
        ids = app.publish(slow_chord.format("second"))
        app.wait_for("finished", 3)
        time.sleep(2)
        app.open_gate("second")
        assert_sound(app, ids)


def test_a_chord_whose_header_ignores_its_results(tmp_path):
    (tmp_path / "results").mkdir()
    with flawed(tmp_path, task_annotations={"part": {"ignore_result": True}}) as app:
        app.backend = f"file://{tmp_path / 'results'}"
        worker = app.start_worker()
        app.publish("chord([part.s(), part.s()])(work.s())")
        only_finding(app, Diagnosis.CHORD_BODY_UNSENT, Remedy.KEEP_RESULTS, "under_way")

        app.stop(worker)
        app.config = {}
        app.start_worker()
        assert_sound(app, app.publish("chord([part.s(), part.s()])(work.s())"))


def test_a_queue_without_a_consumer(tmp_path):
    with flawed(tmp_path, task_routes={"work": {"queue": "mail"}}) as app:
        app.start_worker()
        ids = app.publish("[work.delay(), work.delay()]")
        finding = only_finding(app, Diagnosis.NO_CONSUMER, Remedy.CONSUME_QUEUE, "under_way", count=2)
        assert finding.queue == "mail"

        app.start_worker("-Q", "mail")
        assert_sound(app, ids)


@pytest.mark.parametrize(
    ("defect", "variables", "diagnosis", "cure"),
    [
        ({}, {"WITHOUT": "work"}, Diagnosis.UNREGISTERED, {}),
        ({"task_serializer": "pickle"}, {}, Diagnosis.REFUSED_SERIALIZER, {"task_serializer": "json"}),
        ({"task_time_limit": 1}, {}, Diagnosis.TIME_LIMIT, {"task_time_limit": 600}),
        ({"task_soft_time_limit": 1}, {}, Diagnosis.TIME_LIMIT, {"task_soft_time_limit": 600}),
    ],
    ids=["unregistered", "serializer", "hard limit", "soft limit"],
)
def test_a_task_that_its_worker_refuses_or_stops(tmp_path, defect, variables, diagnosis, cure):
    with flawed(tmp_path, **defect) as app:
        worker = app.start_worker(**variables)
        app.publish(BLOCKED)
        only_finding(app, diagnosis, diagnosis.remedy, "failed")

        app.stop(worker)
        app.config = cure
        app.start_worker()
        assert_sound(app, app.publish("work.delay(seconds=2)"))


def test_expiry(tmp_path):
    with flawed(tmp_path) as app:
        app.publish("work.apply_async(expires=1)")
        ids = app.publish("work.apply_async(expires=3600)")
        time.sleep(1)
        app.start_worker()
        assert_sound(app, ids)
        only_finding(app, Diagnosis.EXPIRED, Remedy.LONGER_EXPIRY, "failed")


def restart_with_messages_queued(app, *redis_options):
    worker = app.start_worker()
    assert_sound(app, app.publish("work.delay()"))
    app.stop(worker)
    ids = app.publish("[work.delay() for _ in range(3)]")
    app.kill_redis()
    app.start_redis(*redis_options)
    app.start_worker()
    return ids


def test_a_broker_restart_without_persistence(tmp_path):
    with flawed(tmp_path / "volatile") as app:
        restart_with_messages_queued(app)
        finding = only_finding(app, Diagnosis.BROKER_RESTART, Remedy.APPEND_ONLY, "lost", count=3)
        assert codes(finding) == ["vanished", "restarted", "no_append_only"]

    options = ("--appendonly", "yes", "--appendfsync", "always")
    with flawed(tmp_path / "persistent", redis_options=options) as app:
        assert_sound(app, restart_with_messages_queued(app, *options))


def test_the_gap_between_popping_a_message_and_recording_it(tmp_path):
    with flawed(tmp_path) as app:
        worker = app.start_worker()
        assert_sound(app, app.publish("work.delay()"))
        app.stop(worker)
        wait_until(lambda: app.client.info()["uptime_in_seconds"] > 1, 10)  # so that a restart is ruled out
        doomed = app.start_worker(DIE_AFTER_POP="1")
        app.publish("work.delay()")
        doomed.wait(150)
        finding = only_finding(app, Diagnosis.POP_GAP, Remedy.ATOMIC_DELIVERY, "lost")
        assert codes(finding) == ["vanished", "pop_gap", "not_restarted"]


def test_equal_errors_with_different_addresses_are_one_finding(tmp_path):
    with flawed(tmp_path) as app:
        app.start_worker()
        app.publish("[fail.delay(f'cannot reach 10.0.0.{n}:543{n} from <Pool at 0x7f{n}a>') for n in range(3)]")
        only_finding(app, Diagnosis.TASK_ERROR, Remedy.FIX_OR_RETRY, "failed", count=3)


def test_on_rabbitmq(tmp_path):
    with rabbitmq(tmp_path / "rabbitmq") as server:
        # A worker that dies as it takes a message loses nothing here: the remedy for Redis's gap.
        with flawed(tmp_path / "gap", server.url) as app:
            doomed = app.start_worker(DIE_AFTER_POP="1")
            ids = app.publish("work.delay()")
            doomed.wait(150)
            assert codes(only_finding(app, Diagnosis.NO_CONSUMER, Remedy.CONSUME_QUEUE)) == ["no_consumers"]
            app.start_worker()
            assert_sound(app, ids)

        # A live worker requeues the message of its dead child, although RabbitMQ does not list it meanwhile.
        with flawed(tmp_path / "child", server.url, task_default_queue="child") as app:
            worker = app.start_worker()
            app.publish(BLOCKED)
            app.wait_for("started")
            worker.send_signal(signal.SIGSTOP)
            app.kill_child()
            assert app.account().count(Outcome.UNDER_WAY) == 1

        with flawed(tmp_path / "transient", server.url, task_default_delivery_mode="transient") as app:
            app.start_worker("-c", "1", "--prefetch-multiplier", "1")
            app.publish(f"[{BLOCKED} for _ in range(3)]")
            app.wait_for("started")
            server.end()
            app.open_gate()
            server.start()
            only_finding(app, Diagnosis.BROKER_RESTART, Remedy.PERSISTENT_MESSAGES, "lost", count=2)


def test_a_redelivery_by_the_shorter_timeout_of_a_worker_of_other_queues_that_has_ended(tmp_path):
    with flawed(tmp_path) as app:
        app.start_worker()
        (request,) = app.publish(BLOCKED)
        app.wait_for("started")
        app.config = visibility(2)
        other = app.start_worker("--queues", "reports")
        app.wait_for("started", 2)
        app.stop(other)
        app.open_gate()
        wait_until(lambda: app.effects()[request] > 1, 30)
        finding = only_finding(app, Diagnosis.RUN_BEYOND_TIMEOUT, None, "effect_twice")
        (values,) = (fact.values for fact in finding.evidence if fact.code == "others_timeout")
        assert values == {"node": "w2@test", "pid": str(other.pid), "limit": 2, "holder": "w1@test", "seconds": 3600}
        assert "w2@test" in describe_finding(finding)["text"]["evidence"]

        (record,) = app.journal.glob(f"*.{other.pid}.*.worker.json")
        record.unlink()
        finding = only_finding(app, Diagnosis.UNDECIDED, Remedy.VISIBILITY_ABOVE_RUN, "effect_twice")
        assert codes(finding) == ["early_redelivery", "deliveries"]
