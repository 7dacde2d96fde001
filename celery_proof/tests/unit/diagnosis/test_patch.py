"""The risks that depend on times, and the text to paste, at Celery's real time scales."""

from dataclasses import replace

import pytest

from celery_accounting.event import Event
from celery_proof.diagnosis import history
from celery_proof.diagnosis.deployment import Deployment, Expected
from celery_proof.diagnosis.planning import plan_patch
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.risk_text import explain_risk
from celery_proof.diagnosis.risks import list_risks
from celery_proof.diagnosis.running_code import select_current_publishers
from celery_proof.diagnosis.timings import Timing, measure_timings
from celery_proof.tests.unit.diagnosis.test_reports import report, text_of
from celery_proof.tests.unit.diagnosis.test_risks import LATE, worker
from experimento.causes.catalogue import Diagnosis
from experimento.journal.workers import Beat, Configuration, Publisher, TaskSettings

PLAIN = Configuration(module="settings")
RABBITMQ = {"transport": "amqp", "visibility_timeout": None}


def deployed(task=LATE, *, timing=None, longest=None, **settings):
    recorded = worker(task, **{"configuration": PLAIN, "concurrency": 2, "prefetch_multiplier": 4} | settings)
    return Deployment([recorded], Expected(30, longest), True, "noeviction", {"work": timing or Timing()})


def risks(deployment):
    return [risk.fact.code for risk in list_risks(deployment) if not risk.is_tradeoff]


def lines(deployment):
    return [line for snippet in plan_patch(deployment).snippets for line in snippet.lines]


def timeout(seconds):
    return f'broker_transport_options = {{"visibility_timeout": {seconds}}}'


@pytest.mark.parametrize(
    ("deployment", "risk", "text"),
    [
        (deployed(replace(LATE, retry_delay=180), visibility_timeout=120), "long_delay", timeout(300)),
        (deployed(timing=Timing(delay=600), visibility_timeout=300), "long_delay", timeout(900)),
        (deployed(timing=Timing(delay=40, run=10)), "long_delay_and_wait", timeout(300)),
        # Three runs ahead and its own: 4 x 30 min, with a margin of one half.
        (deployed(replace(LATE, time_limit=1_800), visibility_timeout=3_600), "long_wait", timeout(10_800)),
        (deployed(timing=Timing(run=100), prefetch_multiplier=1), "long_run", timeout(300)),
        (deployed(replace(LATE, rate_limit=1 / 60)), "long_wait", timeout(720)),
        (deployed(longest=7_200, prefetch_multiplier=1, **RABBITMQ), "long_run", "consumer_timeout = 10800000"),
        (deployed(visibility_timeout=3_600), "held", timeout(300)),
        (deployed()._replace(eviction_policy="allkeys-lru"), "eviction", "CONFIG SET maxmemory-policy noeviction"),
        (
            deployed(confirm_publish=False, **RABBITMQ),
            "unconfirmed",
            'broker_transport_options = {"confirm_publish": True}',
        ),
    ],
)
def test_a_risk_and_the_value_that_removes_it(deployment, risk, text):
    assert (risks(deployment), lines(deployment)[0], plan_patch(deployment).remaining) == ([risk], text, ())


@pytest.mark.parametrize(
    "deployment",
    [
        deployed(replace(LATE, retry_delay=5), timing=Timing(run=1)),
        deployed(timing=Timing(run=40), prefetch_disabled=True),
        deployed()._replace(eviction_policy="volatile-lru"),  # queues have no expiry
    ],
)
def test_sound_settings_get_no_text(deployment):
    assert (risks(deployment), lines(deployment)) == ([], [])


def test_the_timeout_covers_the_run_that_late_acknowledgement_adds():
    early = deployed(TaskSettings(), timing=Timing(run=400), prefetch_disabled=True, visibility_timeout=300)
    assert "long_run" not in risks(early)
    assert lines(early) == ["task_acks_late = True", "task_reject_on_worker_lost = True", timeout(600)]
    assert "rerun" in [price.code for price in plan_patch(early).prices]


def test_a_timeout_that_a_time_limit_needs_is_kept_and_the_choice_is_given():
    deployment = deployed(replace(LATE, time_limit=1_800), prefetch_multiplier=1, visibility_timeout=3_600)
    assert (risks(deployment), lines(deployment)) == ([], [])
    assert "hay que elegir" in text_of(replace(report(()), patch=plan_patch(deployment)))


@pytest.mark.parametrize(
    "deployment",
    [
        deployed(visibility_timeout=43_200),
        deployed(visibility_timeout=3_600, configuration=Configuration(ignored_timeout=43_200)),
    ],
)
def test_a_timeout_that_somebody_raised_is_not_lowered(deployment):
    patch = plan_patch(deployment)
    assert (patch.snippets, patch.remaining, patch.notes[0].code) == ((), (Diagnosis.HELD,), "chosen_timeout")


def test_a_timeout_is_not_lowered_below_an_unknown_retry_delay():
    patch = plan_patch(deployed(replace(LATE, has_computed_delay=True), visibility_timeout=3_600))
    assert (patch.snippets, patch.remaining, patch.notes[0].code) == ((), (Diagnosis.HELD,), "unknown_delay")


def test_the_shortest_timeout_of_any_worker_applies():
    deployment = deployed(timing=Timing(delay=100), visibility_timeout=300)
    other = replace(worker(tasks={}, visibility_timeout=60), process="2.2")
    assert risks(deployment) == []
    both = deployment._replace(workers=[*deployment.workers, replace(other, configuration=PLAIN)])
    assert (risks(both), lines(both), plan_patch(both).remaining) == (["long_delay"], [timeout(300)], ())


@pytest.mark.parametrize(
    ("pool", "limit", "code"),
    [
        ("prefork", "soft_time_limit", "time_limit"),
        ("gevent", "time_limit", "time_limit"),
        ("gevent", "soft_time_limit", "limit_ignored"),
        ("solo", "time_limit", "limit_ignored"),
        ("thread", "time_limit", "limit_ignored"),
    ],
)
def test_a_time_limit_interrupts_only_in_a_pool_that_enforces_it(pool, limit, code):
    listed = list_risks(deployed(replace(LATE, **{limit: 2}), pool=pool))
    assert [risk.fact.code for risk in listed if risk.diagnosis is Diagnosis.TIME_LIMIT] == [code]


def test_green_workers_need_one_that_returns_held_messages():
    green = deployed(pool="gevent", configuration=Configuration(app_module="shop.celery", app_variable="app"))
    assert (risks(green), plan_patch(green).remaining) == (["never_restored"], ())
    assert lines(green)[0].startswith("celery -A shop.celery:app worker --pool=prefork")


def test_a_task_with_its_own_option_is_annotated_unless_annotations_exist():
    own = {"tasks": {"work": replace(LATE, acks_late=False, overrides=("acks_late",))}}
    assert lines(deployed(**own)) == ['task_annotations = {"work": {"acks_late": True}}']
    assert lines(deployed(**own, configuration=replace(PLAIN, has_annotations=True))) == ["acks_late=True"]


def test_a_record_cannot_put_code_in_the_text():
    hostile = Configuration({"task_acks_late": "exit()#"}, app_module="a;b", app_variable="exit()")
    task = replace(LATE, acks_late=False)
    assert lines(deployed(task, configuration=hostile)) == ["app.conf.task_acks_late = True"]


def test_an_older_record_gets_a_warning_with_its_text():
    (snippet,) = plan_patch(deployed(TaskSettings(), configuration=None)).snippets
    assert snippet.place.code == "in_unknown_spelling"


def test_the_text_is_stored_and_shown_on_the_page(tmp_path):
    stored = replace(report(), patch=plan_patch(deployed(visibility_timeout=3_600)))
    history.write_report(tmp_path, stored)
    assert history.read_report(tmp_path) == stored
    assert "<code>broker_transport_options = {&#34;visibility_timeout&#34;: 300}" in render.render_page(stored, None)


@pytest.mark.parametrize(
    ("other", "wanted"),
    [
        ((12, 17, 22), ["two_beats"]),
        ((21, 21, 21), []),  # a restart
        ((12, 22, 27), []),  # the first has been stopped
    ],
)
def test_two_beats_are_a_risk_only_if_they_publish_in_turns(other, wanted):
    beats = [Beat("a", "1.1", {"work": (10, 15, 20)}), Beat("b", "1.1", {"work": other})]
    assert risks(deployed()._replace(beats=beats)) == wanted


def test_times_are_measured_from_the_first_receipt_and_from_the_eta():
    steps = [
        (0, "received", "a", ""),
        (50, "received", "a", ""),  # redelivered before its ETA
        (63, "started", "a", "attempt 2 eta=1970-01-01T00:01:00+00:00"),
        (70, "finished", "a", ""),
        (71, "received", "b", ""),
    ]
    events = [
        Event("1", "1.1", "1", str(at * 10**6), kind, name, "", "", "", "w", detail) for at, kind, name, detail in steps
    ]
    assert measure_timings(events, {}) == {"w": Timing(delay=60, wait=3, run=7)}
    assert measure_timings(events, {"b": 671})["w"].delay == 600


def test_a_limit_that_the_pool_ignores_does_not_outweigh_the_declared_run_time():
    task = replace(LATE, time_limit=60)
    deployment = deployed(task, longest=7_200, pool="thread", prefetch_multiplier=1, visibility_timeout=3_600)
    assert lines(deployment) == [timeout(10_800)]


WEB = Publisher("web", "7.7", "gunicorn", transport="amqp", confirm_publish=True, configuration=PLAIN)


def published(*publishers, **settings):
    return deployed(**{"confirm_publish": True} | RABBITMQ | settings)._replace(publishers=publishers)


@pytest.mark.parametrize(
    ("settings", "wanted", "text"),
    [
        ({}, [], []),
        (
            {"confirm_publish": False},
            ["unconfirmed_publisher"],
            ['broker_transport_options = {"confirm_publish": True}'],
        ),
        ({"persistent_messages": False}, ["transient_publisher"], ['task_default_delivery_mode = "persistent"']),
        ({"serializers": {"work": "pickle", "foreign": "yaml"}}, ["publisher_serializer"], []),
    ],
)
def test_a_publisher_keeps_a_risk_that_the_workers_do_not_have(settings, wanted, text):
    deployment = published(replace(WEB, **settings), replace(WEB, process="8.8", **settings))
    assert (risks(deployment), lines(deployment)) == (wanted, text)
    named = [explain_risk(risk) for risk in list_risks(deployment) if not risk.is_tradeoff]
    assert all("`gunicorn` (web, PID 7, +1)" in sentence for sentence in named)


def test_a_publisher_with_settings_of_its_own_gets_its_own_block():
    client = replace(WEB, confirm_publish=False, configuration=Configuration(app_module="web", app_variable="client"))
    deployment = published(client, confirm_publish=False)
    patch = plan_patch(deployment)
    assert (risks(deployment), patch.remaining) == (["unconfirmed"], ())
    assert [snippet.place.values["module"] for snippet in patch.snippets] == ["settings", "web"]
    assert [note.code for note in patch.notes] == ["own_settings"]


@pytest.mark.parametrize(
    ("old", "now", "is_current"),
    [
        ({"is_alive": True, "seen": 10}, 10**6, True),
        ({"is_alive": False, "seen": 60}, 100, False),
        ({"seen": 60}, 100, True),  # in another container, and it has published since the new one began
        ({"seen": 40}, 100, False),  # replaced
        ({"seen": 40, "program": "celery beat"}, 100, True),
        ({"seen": 60}, 10**6, False),  # silent for days
    ],
)
def test_a_publisher_that_has_ended_or_been_replaced_does_not_count(old, now, is_current):
    publisher, new = replace(WEB, started=10, **old), replace(WEB, host="new", started=50, seen=50)
    assert (publisher in select_current_publishers([publisher, new], now)) is is_current
