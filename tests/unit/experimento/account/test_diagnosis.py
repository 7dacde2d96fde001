"""The rules that give a request its cause, on made-up journals."""

import json
from dataclasses import replace
from datetime import UTC, datetime
from xml.etree import ElementTree as ET

import pytest

from celery_accounting.event import Event, Role, Successor
from celery_accounting.process_name import MASKS_VALUES
from comun.installation import ROOT
from experimento.account.accounting import build_account
from experimento.account.evidence import BrokerDetails
from experimento.account.graph import build_task_graph
from experimento.account.outcomes import BrokerSnapshot, Ending, Outcome
from experimento.causes.catalogue import Diagnosis, Remedy, choose_remedy
from experimento.causes.endings import describe_ending
from experimento.causes.findings import (
    describe_finding,
    diagnose,
    format_fact,
    from_documents,
    generalize_error,
    list_finding_items,
    to_document,
)
from experimento.causes.model import Fact
from experimento.journal.gaps import infer_gaps
from experimento.journal.tasks import Stage, Task
from experimento.journal.workers import Configuration, TaskSettings, Worker
from experimento.output import markdown, terminal
from experimento.output.document import Bullets
from experimento.reports import account
from experimento.reports.account import render_page

T0 = 1_700_000_000
EARLY = TaskSettings()
LATE = TaskSettings(acks_late=True)
SAFE = TaskSettings(acks_late=True, reject_on_worker_lost=True)
REDIS = BrokerDetails("redis", T0 + 100, started=T0 - 1_000, append_only=False, evicted=0)
RESTARTED = replace(REDIS, started=T0 + 50)
RABBITMQ = BrokerDetails("amqp", T0 + 100)
MAIN, CHILD, OTHER = "1.1", "2.2", "3.3"


def worker(settings=SAFE, *, process=MAIN, alive=True, **more):
    fields = {"transport": "redis", "visibility_timeout": 3600, "queues": ("q",), "concurrency": 2, "started": T0 - 10}
    fields |= {"defaults": settings, "tasks": {"work": settings}, "node": f"w{process}@vm", "is_alive": alive}
    return Worker("vm", process, **fields | more)


def rabbit(settings=SAFE, **more):
    return worker(settings, transport="amqp", visibility_timeout=None, **more)


def task(task_id, *steps, request=""):
    """Build a published task from (kind, second, process, detail) steps."""
    built = Task()
    for kind, second, process, detail in (("published", 0, "9.9", "q"), *steps):
        columns = (task_id, request or task_id, "", task_id, "work", detail)
        built.note(Event("1", process, "1", str(int((T0 + second) * 1e6)), kind, *columns), "vm", f"vm/{process}")
    return built


def received(second=1, process=MAIN):
    return "received", second, process, "q"


def started(second=2, process=CHILD, detail="attempt 1"):
    return "started", second, process, detail


def finished(second=3, process=CHILD):
    return "finished", second, process, ""


def failed(why, process=CHILD):
    return "failed", 3, process, why


def accounted(tasks, workers, broker=REDIS, *, held=None, alive=(), **more):
    """Account for the tasks, beside one that finished. Processes are dead unless they are workers or in `alive`."""
    tasks = {"done": task("done", received(), started(), finished()), **tasks}
    living = {f"vm/{process}" for process in alive} | {each.key for each in workers if each.is_alive}
    result = build_account(tasks, BrokerSnapshot(ids=held or {}), [], lives=lambda each: each.process in living, **more)
    processes = {step.process for each in tasks.values() for step in each.steps}
    return replace(result, workers=workers, broker=broker, alive={name: name in living for name in processes})


def only(steps, workers, broker=REDIS, **more):
    (finding,) = diagnose(accounted({"a": task("a", *steps)}, workers, broker, **more))
    assert all(map(format_fact, finding.evidence))
    return finding


def render_findings(result):
    return markdown.render([Bullets(list_finding_items(account.describe_findings(result)))])


def codes(finding):
    return [fact.code for fact in finding.evidence]


@pytest.mark.parametrize(
    ("own", "defaults", "remedy"),
    [
        (EARLY, EARLY, Remedy.LATE_ACK_AND_REJECT),
        (replace(SAFE, acks_late=False), replace(SAFE, acks_late=False), Remedy.LATE_ACK),
        (replace(SAFE, acks_late=False), SAFE, Remedy.TASK_LATE_ACK),  # the application's setting is already on
        (LATE, LATE, Remedy.REJECT_ON_LOST),
        (LATE, SAFE, Remedy.TASK_REJECT_ON_LOST),
        (SAFE, SAFE, Remedy.FIX_CRASH),
    ],
)
def test_a_remedy_never_advises_a_setting_that_is_on(own, defaults, remedy):
    assert choose_remedy(Diagnosis.KILLED_CHILD, worker(own, defaults=defaults), "work") is remedy


def test_an_interrupted_run_is_blamed_on_the_process_that_died():
    run = [received(), started()]
    assert only(run, [worker(EARLY, alive=False)]).diagnosis is Diagnosis.EARLY_ACK
    assert only(run, [worker(EARLY)]).diagnosis is Diagnosis.KILLED_CHILD


def test_without_recorded_settings_a_loss_is_undecided_and_says_so():
    finding = only([received(), started()], [])
    assert (finding.diagnosis, finding.candidates[0]) == (Diagnosis.UNDECIDED, Diagnosis.EARLY_ACK)
    assert "No se registraron los ajustes" in describe_finding(finding)["text"]["evidence"]


def test_a_late_acknowledged_run_that_vanished_is_the_brokers_loss():
    assert only([received(), started()], [worker(alive=False)], RESTARTED).diagnosis is Diagnosis.BROKER_RESTART


@pytest.mark.parametrize(
    ("workers", "broker", "diagnosis", "candidates"),
    [
        ([worker(alive=False)], REDIS, Diagnosis.POP_GAP, ()),
        ([worker(reconnected=(T0 + 5,))], REDIS, Diagnosis.POP_GAP, ()),  # the reply was cut off
        ([worker(reconnected=(T0 + 55,))], RESTARTED, Diagnosis.BROKER_RESTART, ()),
        ([worker()], replace(REDIS, evicted=3), Diagnosis.EVICTED, ()),
        ([worker(alive=False)], RESTARTED, Diagnosis.UNDECIDED, (Diagnosis.BROKER_RESTART, Diagnosis.POP_GAP)),
        ([worker()], REDIS, Diagnosis.UNDECIDED, (Diagnosis.REMOVED,)),
        ([worker(alive=False, stopped=T0 + 9)], REDIS, Diagnosis.UNDECIDED, (Diagnosis.REMOVED,)),  # graceful
        ([worker(alive=False, queues=("other",))], REDIS, Diagnosis.UNDECIDED, (Diagnosis.REMOVED,)),
        # Killed and replaced before the publication.
        (
            [worker(alive=False, node="w"), worker(process=OTHER, node="w", started=T0 - 5)],
            REDIS,
            Diagnosis.UNDECIDED,
            (Diagnosis.REMOVED,),
        ),
        # INFO is not allowed.
        (
            [worker(alive=False)],
            BrokerDetails("redis"),
            Diagnosis.UNDECIDED,
            (Diagnosis.POP_GAP, Diagnosis.BROKER_RESTART, Diagnosis.REMOVED),
        ),
        ([rabbit(alive=False)], RABBITMQ, Diagnosis.UNDECIDED, (Diagnosis.BROKER_RESTART, Diagnosis.REMOVED)),
        ([rabbit(persistent_messages=False, reconnected=(T0 + 5,))], RABBITMQ, Diagnosis.BROKER_RESTART, ()),
    ],
)
def test_a_message_that_reached_no_worker(workers, broker, diagnosis, candidates):
    finding = only([], workers, broker)
    assert (finding.diagnosis, finding.candidates) == (diagnosis, candidates)


def test_one_killed_worker_does_not_explain_three_undelivered_messages():
    tasks = {name: task(name) for name in "abc"}
    (finding,) = diagnose(accounted(tasks, [worker(alive=False)], effects={"done": 1}))
    assert (finding.count, finding.diagnosis) == (3, Diagnosis.UNDECIDED)


def test_a_run_in_a_restarted_container_is_diagnosed_before_it_counts_as_lost():
    result = accounted({"a": task("a", received(), started())}, [worker(EARLY, alive=False)], alive=[CHILD])
    assert diagnose(result) == []  # the pool child is still running it
    (finding,) = diagnose(replace(result, alive={}))
    assert (finding.outcome, finding.diagnosis) == ("under_way", Diagnosis.EARLY_ACK)


@pytest.mark.parametrize(
    ("published", "broker", "diagnosis", "candidates"),
    [
        (1, REDIS, Diagnosis.NOT_PUBLISHED, ()),
        (0, REDIS, Diagnosis.UNDECIDED, (Diagnosis.POP_GAP, Diagnosis.NOT_PUBLISHED)),
    ],
)
def test_an_accepted_request_that_no_journal_has(published, broker, diagnosis, candidates):
    result = accounted({}, [worker(alive=False)], broker, accepted=["done", "unknown"])
    result.tasks["done"].published = published
    (finding,) = diagnose(result)
    assert (finding.requests, finding.diagnosis, finding.candidates) == (("unknown",), diagnosis, candidates)


def test_a_prefetched_message_is_gone_if_its_worker_reconnected_to_an_empty_redis():
    finding = only([received()], [worker(pool="prefork", reconnected=(T0 + 55,))], RESTARTED)
    assert (finding.outcome, finding.diagnosis) == ("under_way", Diagnosis.BROKER_RESTART)


def test_persistence_is_not_advised_to_a_redis_that_has_it():
    assert only([], [worker()], replace(RESTARTED, append_only=True)).remedy is Remedy.KEEP_BROKER_DATA


@pytest.mark.parametrize(
    ("timeouts", "code", "limit", "remedy"),
    [
        ([], "returns", 3600, Remedy.SHORTER_VISIBILITY),
        ([7200, 600], "returns", 600, Remedy.SHORTER_VISIBILITY),  # the shortest of the running workers
        ([10], "overdue", 10, Remedy.AWAIT_SWEEP),
    ],
)
def test_held_messages_say_when_the_last_one_returns(timeouts, code, limit, remedy):
    others = [worker(process=f"{n}.7", visibility_timeout=timeout) for n, timeout in enumerate(timeouts)]
    tasks = {"a": task("a", received()), "b": task("b", received(5))}
    broker = replace(REDIS, taken={"a": T0 + 1, "b": T0 + 5})
    held = dict.fromkeys(tasks, Stage.TAKEN)
    (finding,) = diagnose(accounted(tasks, [worker(alive=False), *others], broker, held=held))
    when = finding.evidence[1]
    assert (finding.count, finding.remedy, when.code, when.values["until"]) == (2, remedy, code, T0 + 5 + limit)


def test_messages_that_a_live_worker_holds_or_will_consume_are_no_finding():
    tasks = {"a": task("a", received()), "b": task("b")}
    broker = replace(REDIS, taken={"a": T0 + 1}, waiting={"q": 1})
    assert diagnose(accounted(tasks, [worker()], broker, held={"a": Stage.TAKEN, "b": Stage.QUEUED})) == []


ETA = f"attempt 1 eta={datetime.fromtimestamp(T0 + 90, UTC).isoformat()}"


@pytest.mark.parametrize(
    ("first_start", "detail", "diagnosis", "remedy"),
    [
        (90, ETA, Diagnosis.ETA_BEYOND_TIMEOUT, Remedy.VISIBILITY_ABOVE_ETA),
        (2, "attempt 1", Diagnosis.RUN_BEYOND_TIMEOUT, Remedy.VISIBILITY_ABOVE_RUN),
        (90, "attempt 1", Diagnosis.RUN_BEYOND_TIMEOUT, Remedy.VISIBILITY_ABOVE_WAIT),  # prefetched behind others
    ],
)
def test_a_redelivery_by_timeout_names_the_wait_that_was_too_long(first_start, detail, diagnosis, remedy):
    steps = [received(), received(65), started(first_start, detail=detail), started(91, OTHER, f"{detail} redelivered")]
    finding = only([*steps, finished(95), finished(96, OTHER)], [worker(visibility_timeout=60)])
    assert (finding.outcome, finding.diagnosis, finding.remedy) == ("effect_twice", diagnosis, remedy)


def test_a_run_repeated_after_a_kill_is_a_finding_only_if_its_effect_is_repeated():
    steps = [
        received(),
        started(),
        received(70, OTHER),
        started(71, "4.4", "attempt 1 redelivered"),
        finished(72, "4.4"),
    ]
    workers = [worker(alive=False, visibility_timeout=60), worker(process=OTHER, visibility_timeout=60)]
    assert diagnose(accounted({"a": task("a", *steps)}, workers, effects={"a": 1, "done": 1})) == []
    assert only(steps, workers, effects={"a": 2, "done": 1}).diagnosis is Diagnosis.NOT_IDEMPOTENT


@pytest.mark.parametrize(
    ("holder", "remedy"),
    [
        (worker(), Remedy.COUNT_DELIVERIES),  # this Celery has no `retry_on_worker_lost`
        (worker(replace(SAFE, retry_on_worker_lost=False)), Remedy.RETRY_ON_LOST),
        (rabbit(), Remedy.DELIVERY_LIMIT),
        (worker(replace(SAFE, acks_on_timeout=False, time_limit=2)), Remedy.LONGER_TIME_LIMIT),
    ],
)
def test_a_loop_gets_the_limit_that_its_celery_and_broker_have(holder, remedy):
    steps = [step for n in range(3) for step in (received(2 * n), started(2 * n + 0.1, f"{n + 5}.5"))]
    assert only(steps, [holder], held={"a": Stage.QUEUED}).remedy is remedy


def test_a_chord_that_lost_count_within_its_expiry_is_not_blamed_on_the_expiry():
    expects = ("expects", 2, CHILD, str(Successor(Role.CHORD, "body", "ship")))
    finding = only([received(), started(), expects, finished()], [worker(chord_expires=60, result_expires=60)])
    assert (finding.diagnosis, finding.remedy) == (Diagnosis.CHORD_BODY_UNSENT, Remedy.CHECK_BACKEND)


def test_an_unregistered_task_names_the_registered_one_that_was_meant():
    finding = only([("rejected", 1, MAIN, "not registered")], [worker(tasks={"shop.tasks.work": SAFE})])
    assert finding.evidence[1] == Fact("similar_name", {"name": "shop.tasks.work"})


@pytest.mark.parametrize(
    ("one", "other", "is_equal"),
    [
        ("OSError: no route to 10.0.0.1:5432", "OSError: no route to db-b.internal:6432", True),
        ("OSError: no route to [fe80::1]", "OSError: no route to [2001:db8::ff]", True),
        ("TypeError: <Conn object at 0x7f3a9c>", "TypeError: <Conn object at 0xffee00>", True),
        ("KeyError: 'b2631708-8168-485a-92ef-6d2360dc4b9c'", "KeyError: 'a094f364-ea5c-4e69-8387-42b7d08107ae'", True),
        ("Refused: ana@example.com", "Refused: luis@example.org", True),
        ("Error: Pool(host='a.example', port=80): url /a/b", "Error: Pool(host='b.example', port=81): url /c", True),
        (("Error: order 7 " + "word " * 60)[:200], ("Error: order 12345 " + "word " * 60)[:200], True),
        ("KeyError: 'name'", "KeyError: 'price'", False),
        ("S3Error: denied", "S4Error: denied", False),
    ],
)
def test_errors_are_equal_if_they_differ_only_in_addresses_ids_or_numbers(one, other, is_equal):
    tasks = {why: task(why, received(), started(), failed(why, CHILD + MASKS_VALUES)) for why in (one, other)}
    result = accounted(tasks, [worker()])
    assert (generalize_error(one) == generalize_error(other)) is is_equal
    assert [finding.count for finding in diagnose(result)] == ([2] if is_equal else [1, 1])
    assert len(account.group_problems(result)[0][1]) == (1 if is_equal else 2)


def test_a_finding_is_stored_as_codes_and_later_codes_are_tolerated():
    finding = only([received(), started()], [worker(EARLY, alive=False)])
    document = json.loads(json.dumps(to_document(finding)))
    assert from_documents([document]) == [finding]
    (later,) = from_documents([document | {"diagnosis": "new", "evidence": [{"code": "new", "values": {}}]}])
    assert (later.diagnosis, describe_finding(later)["text"]["evidence"]) == (Diagnosis.UNDECIDED, "")


def test_a_remedy_names_the_settings_as_the_application_spells_them():
    django = worker(EARLY, alive=False, configuration=Configuration({"task_acks_late": "CELERY_TASK_ACKS_LATE"}))
    (stored,) = from_documents([to_document(only([received(), started()], [django]))])
    assert "`CELERY_TASK_ACKS_LATE`" in describe_finding(stored)["text"]["remedy"]


def test_a_message_held_under_gevent_is_not_promised_to_return():
    broker, held = replace(REDIS, taken={"a": T0 + 1}), {"a": Stage.TAKEN}
    workers = [worker(alive=False, pool="gevent"), worker(process=OTHER, pool="gevent")]
    finding = only([received()], workers, broker, held=held)
    assert (finding.remedy, codes(finding)[-1]) == (Remedy.ADD_RESTORER, "no_sweep")


def test_an_unknown_outcome_is_not_described_as_a_loss():
    text = describe_ending(Ending(Outcome.INCOMPLETE, Stage.HANDED_OVER, "a"), task("a"))
    assert "ningún diario" in text
    assert "perdió" not in text


def test_every_diagnosis_and_remedy_has_its_texts():
    assert all(diagnosis.title and diagnosis.remedy for diagnosis in Diagnosis)
    assert all(remedy.text and remedy.price for remedy in Remedy)


def test_no_two_remedies_share_a_code():
    remedies = {advice for diagnosis in Diagnosis for advice in diagnosis.cause.remedies}
    assert len(remedies) == len(Remedy)


@pytest.mark.parametrize("page", ["docs/causes.md", "docs/es/causes.md"])
def test_the_manual_lists_every_diagnosis(page):
    text = (ROOT / page).read_text(encoding="utf-8")
    assert [diagnosis for diagnosis in Diagnosis if f"`{diagnosis.value}`" not in text] == []


def test_every_format_shows_the_cause_the_remedy_the_price_and_the_versions():
    holder = worker(EARLY, alive=False, versions={"celery": "5.3.6"})
    result = accounted({"a": task("a", received(), started())}, [holder])
    path = build_task_graph(result)
    reports = [
        terminal.render(account.build_report(result, build_task_graph(result))),
        account.render_markdown(result, path),
        json.dumps(account.build_document(result, path), ensure_ascii=False),
        "".join(ET.fromstring(account.render_junit(result, datetime.fromtimestamp(T0, UTC))).itertext()),  # noqa: S314
        render_page(result, path),
    ]
    for report in reports:
        for text in ("se confirmó antes de ejecutarse", "task_reject_on_worker_lost", "idempotente", "5.3.6"):
            assert text in report


def test_an_error_text_forms_no_markup():
    result = accounted({"a": task("a", received(), started(), failed("E: `<b>` `[x](y)` ` <i>"))}, [worker()])
    for report in (
        render_findings(result),
        render_page(result, build_task_graph(result)),
    ):
        assert "<i>" not in report
        assert "`<b>" not in report
    assert "[x](y)" not in render_findings(result)


@pytest.mark.parametrize(
    ("other", "is_named"),
    [
        ({}, True),
        ({"alive": False, "stopped": T0 + 64}, True),
        ({"started": T0 + 68}, True),  # it restored the message while it was starting
        ({"alive": False, "stopped": T0 + 2}, False),  # before the message was overdue
        ({"broker_url": "redis://vm/3"}, False),
        ({"broker_options": {"global_keyprefix": "blog:"}}, False),
        ({"ack_emulation": False}, False),
    ],
)
def test_a_redelivery_names_the_other_worker_whose_timeout_caused_it(other, is_named):
    steps = [received(), started(), received(65), started(66, OTHER, "attempt 1 redelivered")]
    workers = [worker(), worker(process="7.7", visibility_timeout=60, queues=("reports",), **other)]
    finding = only([*steps, finished(95), finished(96, OTHER)], workers)
    named = [(fact.values["node"], fact.values["limit"]) for fact in finding.evidence if fact.code == "others_timeout"]
    assert named == [("w7.7@vm", 60)] * is_named
    assert finding.evidence[0].code == ("still_running" if is_named else "early_redelivery")


@pytest.mark.parametrize("countdown", [0, 30])
def test_a_child_that_is_killed_after_publishing_its_retry_suggests_no_shorter_timeout(countdown):
    killed_run = [received(), started(), ("published", 3, CHILD, "q")]
    retry = [received(4), started(5 + countdown, OTHER, "attempt 2"), finished(6 + countdown, OTHER)]
    redelivery = [received(7), started(8, OTHER, "attempt 1 redelivered"), finished(9, OTHER)]
    assert only([*killed_run, *retry, *redelivery], [worker()]).diagnosis is Diagnosis.NOT_IDEMPOTENT


@pytest.mark.parametrize(
    ("steps", "is_damaged"),
    [
        ([received(), started(), started(3, OTHER), finished(4, OTHER)], False),  # the pool replaced a dead child
        ([received(), started(), received(3), finished(4, MAIN), finished(5)], False),  # a skipped redelivery
        ([received(), started(), started(3, OTHER, "attempt 2")], True),
        ([received(), started(), finished(), finished(4)], True),
        ([received(), finished()], True),
        ([started(), finished()], True),
    ],
)
def test_only_a_history_that_celery_cannot_produce_is_damage(steps, is_damaged):
    tasks = {"a": task("a", *steps), "b": task("b", received())}
    assert bool(infer_gaps(tasks, ())) is is_damaged


def test_a_worker_that_returns_its_message_at_shutdown_suggests_no_shorter_timeout():
    steps = [received(), started(), received(65), started(66, OTHER, "attempt 1 redelivered")]
    holder = worker(alive=False, stopping=T0 + 60, stopped=T0 + 96)
    assert only([*steps, finished(95), finished(96, OTHER)], [holder]).diagnosis is Diagnosis.NOT_IDEMPOTENT


@pytest.mark.parametrize("stage", [Stage.RUNNING, Stage.DROPPED, Stage.BROKEN_OFF])
def test_an_ending_in_a_process_is_described_without_its_task(stage):
    assert "un proceso de ?" in describe_ending(Ending(Outcome.INCOMPLETE, stage, "a"), None)
