"""Per-target figures, incidents and alerts on a real store, through the watcher and the HTTP API."""

import json
import random
import time

import pytest
from prometheus_client.parser import text_string_to_metric_families

from comun import store
from comun.causes import Cause, Code
from comun.checks import Check, make_failed
from comun.config.receptor_model import parse
from comun.config.schedules import Window
from comun.config.targets import Target, Targets
from comun.errors import Overloaded, StoreUnavailable
from comun.ids import add_target_key, new_id, target_key
from comun.messages import Status
from comun.messaging.queues import RedisQueues
from comun.store import maintenance, monitoring, receptor_choice
from experimento.supervision.target_status import summarize
from observatorio.counters import named
from observatorio.watch.targets.storage import TargetStore
from observatorio.watch.watcher import Watcher
from tests.support import hostile_store, releases
from tests.support.monitor import Monitor, check
from tests.support.unconfirmed import fails_once

pytestmark = pytest.mark.extended
ERROR = Cause(Code.STATUS, "HTTP 500")
PROBE = parse("http://user:hunter2@127.0.0.1:9/health?key=hunter2")
DAY = 86_400


class Suite(Monitor):
    """The API with named targets, and a watcher that polls when told to."""

    def __init__(self, url, names=("api", "db"), probe=PROBE, **values):
        super().__init__(url, Targets(Target(name, probe, interval=60) for name in names), **values)
        self.client = self.app.test_client()
        self.watcher = Watcher(
            self.settings, self.store, RedisQueues(self.store), self.figures, ["webhook"], targets=self.targets
        )
        self.clock = time.time() - 25  # of the answers; advances by 0.1 s with each

    def answer(self, names, letters):
        """Accept and end one check per letter for each target: `A` available, `u` unavailable, `x` unanswered."""
        checks = []
        for letter in letters:
            self.clock += 0.1
            checks += [self._check(name, letter) for name in ([names] if isinstance(names, str) else names)]
        self.outbox.add([each.id for each in checks], 0, counting=self.tally.accepted(checks))
        self.results.settle(checks)
        return checks

    def _check(self, name, letter):
        at = int(self.clock * 1e6)
        check_id = new_id(at, random.getrandbits(62))
        check_id = check_id if name == "default" else add_target_key(check_id, target_key(name))
        if letter == "x":
            return Check(check_id, Status.UNANSWERED, (at, at + 4))
        trail = tuple(range(at, at + 5))
        return make_failed(check_id, trail, ERROR) if letter == "u" else Check(check_id, Status.AVAILABLE, trail)

    def look(self, later=0.0):
        self.watcher.look(time.time() + later)

    def alerts(self):
        return [json.loads(text) for text in reversed(self.store.lrange(f"{store.ALERTS}:webhook", 0, -1))]

    def get(self, path, schema):
        response = self.client.get(path)
        assert response.status_code == 200, response.text
        check(schema, response.json)
        return response.json

    def metrics(self, query=""):
        families = text_string_to_metric_families(self.client.get(f"/metrics{query}").text)
        return {(each.name, *each.labels.values()): each.value for family in families for each in family.samples}


@pytest.fixture
def suite(broker_url):
    return Suite(broker_url)


def test_each_target_has_its_own_figures_and_the_call_center_keeps_its_own(suite):
    suite.answer("api", "AuuuAAAAx")
    suite.answer("db", "AA")
    suite.answer("default", "A")
    suite.look()
    for window in ("5m", "1h", "24h", "30d", "1y"):
        history = suite.get(f"/api/history?target=api&window={window}", "History")
        assert (history["reported"]["good"], history["reported"]["total"]) == (5, 8)
        assert (history["service"]["good"], history["service"]["total"]) == (8, 9)
        assert sum(point["accepted"] for point in history["points"]) == 9
        assert [flip["after"] for flip in history["flips"]] == ["available", "unavailable"]
    default = suite.get("/api/history", "History")
    assert (default["service"]["total"], default["flips"], default["incidents"]) == (1, [], [])
    assert [row["spent"] for row in suite.get("/api/budget?target=api", "Budget")["windows"]] == [3, 3]
    assert [row["spent"] for row in suite.get("/api/budget?target=api&metric=service", "Budget")["windows"]] == [1, 1]
    assert [row["total"] for row in suite.get("/api/budget", "Budget")["windows"]] == [1, 1]
    failures = suite.get("/api/checks?target=api&status=unavailable", "Checks")["checks"]
    assert [(each["target"], each["cause"]["detail"], len(each["lines"])) for each in failures] == [
        ("api", "HTTP 500", 5)
    ] * 3
    state = suite.get("/api/state", "State")
    assert [each["target"] for each in state["checks"]] == ["default"]
    assert {row["name"]: row["availability"] for row in state["targets"]["items"]} == {
        "api": 0.625,
        "db": 1,
        "default": 1,
    }
    metrics = suite.metrics()
    assert metrics["suite_checks_total", "available"] == 1
    assert metrics["suite_target_checks_total", "available", "api"] == 5
    assert metrics["suite_target_checks_total", "available", "default"] == 1
    assert suite.metrics("?target=api")["suite_target_mttr_seconds", "api"] == pytest.approx(0.3, abs=1e-3)
    assert "hunter2" not in json.dumps([state, suite.get("/api/targets/api", "Target")])


def test_a_redelivered_answer_is_counted_and_followed_once(suite):
    checks = suite.answer("api", "Auu")
    suite.results.settle([make_failed(each.id, (*each.trail[:-1], each.trail[-1] + 1), ERROR) for each in checks])
    suite.look()
    row = suite.get("/api/targets/api", "Target")
    assert (row["recent"], row["state"], row["windows"][0]["reported"]["total"]) == ("100", "up", 3)


def test_a_refusal_and_a_check_in_flight_count_for_their_own_target(suite):
    refused, pending = suite._check("api", "A"), suite._check("db", "A")
    suite.tally.refused([refused.id, suite._check("default", "A").id, refused.id], Overloaded("full"))
    suite.tally.counts.flush()
    suite.outbox.add([pending.id], 0)
    for target, refusals, in_flight in (("api", 2, 0), ("db", 0, 1), ("default", 1, 0)):
        points = suite.get(f"/api/history?target={target}", "History")["points"]
        assert sum(point["overloaded"] for point in points) == refusals
        assert len(suite.get(f"/api/checks?target={target}&status=in_flight", "Checks")["checks"]) == in_flight


@pytest.mark.parametrize(
    ("model", "query", "label", "message"),
    [
        ("bernoulli?p=0.9", "", "disponibilidad 24h", "100 %"),
        ("bernoulli?p=0.9", "?target=default", "receptor · disponibilidad 24h", "25 %"),
        ("http://127.0.0.1:9/", "", "receptor · disponibilidad 24h", "25 %"),
        ("http://127.0.0.1:9/", "?metric=service", "monitor · disponibilidad 24h", "100 %"),
    ],
)
def test_the_badge_of_a_real_component_shows_that_components_availability(broker_url, model, query, label, message):
    suite = Suite(broker_url, names=())
    receptor_choice.choose(suite.store, parse(model), configured="")
    suite.answer("default", "Auuu")
    badge = suite.get(f"/badge/availability.json{query}", "Shields")
    assert (badge["label"], badge["message"]) == (label, message)


def test_a_targets_badge_is_red_below_its_objective(suite):
    suite.answer("api", "Au")
    suite.answer("db", "A")
    badges = [suite.get(f"/badge/availability.json?target={name}", "Shields") for name in ("api", "db", "default")]
    assert [badge["color"] for badge in badges] == ["red", "brightgreen", "lightgrey"]
    assert "api · disponibilidad 24h: 50 %" in suite.client.get("/badge/availability.svg?target=api").text


@pytest.mark.parametrize(
    "path", ["/api/history", "/api/budget", "/api/checks", "/api/incidents", "/badge/availability.svg", "/metrics"]
)
def test_an_unknown_target_is_not_found(suite, path):
    assert [suite.client.get(f"{path}?target={name}").status_code for name in ("other", "", "api")] == [404, 404, 200]


@pytest.mark.parametrize("name", ["api", "default"])
def test_an_incident_has_its_times_and_cause_and_survives_a_new_leader(broker_url, name):
    suite = Suite(broker_url, alert_failures=3, alert_successes=2)
    _, first, *_ = suite.answer(name, "Auuu")
    before = time.time()
    suite.look()
    (opened,) = suite.get("/api/incidents", "Incidents")["incidents"]
    assert (opened["first_failure"], opened["recovered"]) == (first.trail[-1] / 1e6, None)
    assert opened["detected"] >= before
    assert suite.metrics()["suite_target_incident_start_timestamp_seconds", "status", name] > 0
    recovery, _ = suite.answer(name, "AA")
    successor = Suite(broker_url, alert_failures=3, alert_successes=2)
    successor.look()
    suite.look()  # the old leader, with a cached state
    report = suite.get(f"/api/incidents?target={name}", "Incidents")
    (closed,) = report["incidents"]
    assert (closed["detected"], closed["recovered"]) == (opened["detected"], recovery.trail[-1] / 1e6)
    assert (report["open"], report["reliability"]["mttr"]) == (0, closed["duration"])
    assert suite.get(f"/api/incidents?from={int(closed['recovered']) + 1}", "Incidents")["incidents"] == []
    down, up = suite.alerts()
    assert (down["status"], down["target"], down["detected"]) == ("unavailable", name, opened["detected"])
    assert "HTTP 500" in down["text"]
    assert (up["status"], up["cause"]) == ("available", closed["cause"])


@pytest.mark.parametrize("name", ["api", "default"])
def test_a_target_that_is_down_from_the_start_sends_down_and_then_reminders(broker_url, name):
    suite = Suite(broker_url, alert_failures=3, alert_reminder=100)
    suite.answer(name, "uu")
    suite.look()
    assert suite.alerts() == []
    suite.answer(name, "u")
    for later in (0, 1, 101):
        suite.look(later)
    assert [(alert["kind"], alert["status"]) for alert in suite.alerts()] == [
        ("flip", "unavailable"),
        ("reminder", "unavailable"),
    ]


@pytest.mark.parametrize("name", ["api", "default"])
def test_a_target_that_is_down_from_the_start_has_no_flip_from_available(broker_url, name):
    suite = Suite(broker_url, alert_failures=3, alert_successes=2)
    suite.answer(name, "uuuAA")
    suite.look()
    history = suite.get(f"/api/history?target={name}", "History")
    assert [(flip["before"], flip["after"]) for flip in history["flips"]] == [("unavailable", "available")]
    assert len(history["incidents"]) == 1


@pytest.mark.parametrize("written", [False, True], ids=["not written", "written, but not confirmed"])
def test_an_alert_is_queued_once_when_the_store_fails_during_the_write(suite, written):
    suite.answer("api", "Auuu")
    stored = suite.watcher._targets._store
    stored._commit = fails_once(stored._commit, written)
    with pytest.raises(StoreUnavailable):
        suite.look()
    suite.look()
    assert (len(suite.alerts()), suite.get("/api/targets/api", "Target")["recent"]) == (1, "1000")


def test_a_write_based_on_an_outdated_revision_is_refused(suite):
    stored = TargetStore(suite.store)
    outdated = stored.states()
    suite.answer("api", "uuu")
    suite.look()
    assert not stored.commit(outdated.revision, {target_key("api"): outdated.of(target_key("api"))})
    assert suite.get("/api/targets/api", "Target")["state"] == "down"


def test_a_thousand_targets_that_fail_at_once_lose_no_answer_and_no_alert(broker_url):
    names = [f"service-{number}" for number in range(1_100)]
    suite = Suite(broker_url, names)
    suite.store.connection_pool.connection_kwargs["socket_timeout"] = 60  # a busy machine needs over a second a batch
    for letter in "Auuu":
        suite.answer(names, letter)
    suite.look()
    assert sorted(alert["target"] for alert in suite.alerts()) == sorted(names)
    assert {row["recent"] for row in suite.client.get("/api/targets?state=down").json["items"]} == {"1000"}
    state = suite.client.get("/api/state").json
    assert (state["targets"]["down"], len(state["targets"]["items"]), state["incidents"]["open"]) == (1_100, 50, 1_100)
    assert sum(state["targets"]["fresh"].values()) == state["targets"]["total"] - state["targets"]["stale"]
    page = suite.get("/api/targets?q=VICE-109&offset=1&limit=2", "Targets")
    assert (page["matched"], [row["name"] for row in page["items"]]) == (11, ["service-1090", "service-1091"])


def test_an_outage_of_the_pipeline_opens_no_incident(suite):
    suite.answer(["api", "db"], "Axxxx")
    suite.outbox.add([suite._check(name, "A").id for name in ["api", "db"] * 20], 0)
    suite.look()
    suite.look(later=600)
    assert (suite.alerts(), suite.get("/api/incidents", "Incidents")["incidents"]) == ([], [])


def test_a_target_without_recent_answers_is_stale(suite):
    suite.answer("api", "A")
    suite.clock -= 600
    suite.answer("db", "A")
    suite.look()
    assert [row["stale"] for row in suite.get("/api/targets", "Targets")["items"]] == [False, True, False]


def test_an_open_incident_shows_the_time_in_which_nobody_checked(suite):
    suite.clock -= 600
    suite.answer("api", "uuu")
    suite.clock += 600
    suite.answer("api", "u")
    suite.look()
    assert suite.get("/api/targets/api", "Target")["incident"]["unobserved"] == pytest.approx(600.1, abs=0.01)


def test_a_target_that_the_receptor_does_not_know_is_stale_and_not_down(suite):
    checks = [
        make_failed(each.id, each.trail, Cause(Code.UNKNOWN_TARGET))
        for each in map(suite._check, ["api"] * 3, "uuu", strict=False)
    ]
    suite.results.settle(checks)
    suite.look()
    row = suite.get("/api/targets/api", "Target")
    assert (row["state"], row["stale"], row["cause"]["code"], suite.alerts()) == ("unknown", True, "unknown_target", [])


def test_a_targets_storage_is_bounded_after_a_year(broker_url):
    suite, now = Suite(broker_url, ["api"]), time.time()
    for age in (*range(399 * DAY, 9 * DAY, -50 * DAY), *range(9 * DAY, DAY // 3, -DAY), *range(DAY // 3, 0, -1_800)):
        suite.clock = now - age
        suite.answer("api", "AuuuAAAuuuAA")
        suite.look()
    keys = suite.store.keys(f"{store.TARGET_DATA}*")
    incidents = f"{named.make_key_prefix(target_key('api'))}incidents"
    assert [key for key in keys if suite.store.ttl(key) < 0] == [incidents]
    assert suite.store.llen(incidents) == 50
    assert sum(suite.store.memory_usage(key, samples=0) for key in keys) < 40_000  # docs/operations.md


def test_a_removed_targets_data_is_hidden_and_then_deleted(broker_url, suite):
    suite.answer(["api", "db"], "uuuAAuuu")
    suite.look()
    smaller = Suite(broker_url, ["api"])
    smaller.look(later=29 * DAY)
    assert {each["target"] for each in smaller.get("/api/incidents", "Incidents")["incidents"]} == {"api"}
    assert len(suite.get("/api/incidents?target=db", "Incidents")["incidents"]) == 2
    smaller.look(later=31 * DAY)
    key = target_key("db")
    assert suite.store.hkeys(store.TARGET_STATES) == [target_key("api")]
    assert not [name for name in suite.store.hkeys(store.TARGET_TOTALS) if key in name]
    assert all(0 < suite.store.ttl(name) <= 30 * DAY for name in suite.store.keys(f"*{key}*"))


@pytest.mark.parametrize("names", [["api"], []], ids=["edited", "without the file"])
def test_a_removed_target_did_not_recover(broker_url, suite, names):
    suite.answer("db", "AuuuAAuuu")
    suite.look()
    Suite(broker_url, names).look()
    *_earlier, down, removed = suite.alerts()
    assert (removed["status"], removed["resolved"]) == ("removed", True)
    assert removed["first_failure"] == down["first_failure"]
    assert "ecuperado" not in removed["message"]

    def read_removals():
        return [each["removed"] for each in suite.get("/api/incidents?target=db", "Incidents")["incidents"]]

    assert read_removals() == [True, False]
    flips = suite.get("/api/history?target=db&window=1h", "History")["flips"]
    assert [flip["after"] for flip in flips] == ["unavailable", "available", "unavailable"]
    for key in suite.store.keys("*incidents"):  # as earlier releases stored it
        suite.store.lset(key, 0, suite.store.lindex(key, 0).replace(',"removed":true', ""))
    assert read_removals() == [True, False]


def test_malformed_entries_stop_neither_the_watcher_nor_the_api(suite):
    key = target_key("api")
    for bad in hostile_store.BAD:
        for name in (
            store.TARGET_ANSWERS,
            store.INCIDENTS,
            *(f"suite:target:{key}:{end}" for end in ("recent", "incidents")),
        ):
            suite.store.rpush(name, bad)
        suite.store.hset(store.TARGET_STATES, mapping={key: bad, "x": bad})
        suite.store.hset(store.TARGET_TOTALS, mapping={f"{key}:available": bad, "x": bad})
        suite.store.set(store.TARGET_REVISION, bad)
        suite.look()
        for path in ("/api/targets", "/api/targets/api", "/api/incidents", "/metrics?target=api"):
            assert suite.client.get(path).status_code == 200
    suite.answer("api", "uuu")
    suite.look()
    assert [alert["target"] for alert in suite.alerts()] == ["api"]


@pytest.mark.parametrize("release", releases.RELEASES)
def test_a_releases_data_appears_under_the_default_target(broker_url, release):
    releases.fill_broker(release, broker_url)
    suite, totals = Suite(broker_url), releases.document(release, "broker.json")[store.TOTALS]["value"]
    available, end = int(totals["available"]), releases.document(release, "expected.json")["history"]["to"]
    for target, expected in (("default", available), ("api", 0)):
        history = suite.get(f"/api/history?target={target}&from={end - DAY}&to={end}", "History")
        assert history["reported"]["good"] == expected
    assert suite.get("/api/targets/default", "Target")["state"] == "up"
    checks = suite.get("/api/targets/default", "Target")["checks"]
    assert checks and {each["target"] for each in checks} == {"default"}
    assert suite.metrics()["suite_target_checks_total", "available", "default"] == available


def test_a_releases_flips_become_incidents_without_a_detection_time(broker_url):
    suite = Suite(broker_url, alert_successes=2)
    start = int(suite.clock) - 100
    for offset, before, after in (
        (0, "available", "unavailable"),
        (7, "unavailable", "available"),
        (50, "available", "unanswered"),
    ):
        event = {"at": start + offset, "kind": "flip", "text": "…", "before": before, "after": after}
        suite.store.lpush(store.EVENTS, json.dumps(event))
    fields = {"against": 0, "against_since": 0, "last": "", "overdue": "", "said": suite.clock}
    suite.store.set(store.RECEPTOR, json.dumps({"status": 2, "since": (start + 50) * 10**6, **fields}))

    def incidents():
        stored = suite.get("/api/incidents?target=default", "Incidents")["incidents"]
        return [(each["first_failure"] - start, each["detected"], each["duration"]) for each in stored]

    assert incidents() == [(50, None, None), (0, None, 7)]  # before any watcher has run
    suite.look()
    suite.look()
    assert (incidents(), suite.store.llen(store.INCIDENTS)) == ([(50, None, None), (0, None, 7)], 1)
    recovery, _ = suite.answer("default", "AA")
    suite.look()
    assert incidents()[0] == (50, None, pytest.approx(recovery.trail[-1] / 1e6 - start - 50))
    assert [alert["status"] for alert in suite.alerts()] == ["available"]


def test_answers_in_maintenance_neither_alert_nor_count_and_an_outage_that_outlasts_it_is_alerted(suite):
    suite.answer(["api", "db"], "A")
    maintenance.start(suite.store, ["api"], suite.clock + 0.05, 3_600)
    suite.answer(["api", "db"], "uuuuu")
    suite.look()
    row = suite.get("/api/targets/api", "Target")
    assert (row["state"], row["recent"], bool(row["maintenance_until"])) == ("unknown", "100000", True)
    assert [alert["target"] for alert in suite.alerts()] == ["db"]
    history = suite.get("/api/history?target=api", "History")
    assert [(history[name]["good"], history[name]["total"]) for name in ("reported", "service")] == [(1, 1), (1, 1)]
    maintenance.stop(suite.store, [], suite.clock + 0.05)
    suite.answer("api", "u")
    suite.look()
    assert [alert["target"] for alert in suite.alerts()] == ["db", "api"]


def test_a_declared_window_holds_back_reminders_but_not_the_recovery(broker_url):
    suite = Suite(broker_url, alert_reminder=10)
    suite.answer("api", "uuu")
    suite.look()
    suite.targets.windows = (Window(suite.clock, 3_600),)
    suite.look(later=20)
    suite.answer("api", "AA")
    suite.look(later=21)
    assert [(alert["status"], alert["resolved"]) for alert in suite.alerts()] == [
        ("unavailable", False),
        ("available", True),
    ]


def test_an_alert_has_the_address_the_duration_and_a_message_in_the_language_of_up(suite, monkeypatch):
    monkeypatch.setenv("LANGUAGE", "en")
    suite.answer("api", "u" * 31 + "AA")
    suite.look()
    down, up = suite.alerts()
    assert down["message"].startswith(f"Down: api\nAddress: {PROBE.shown}\nCause: unexpected status code")
    assert down["text"].startswith("El destino «api»")
    assert (up["duration"], up["message"].endswith("Duration: 3 s")) == (pytest.approx(3.1, abs=0.01), True)
    assert "hunter2" not in json.dumps([down, up])


def test_a_short_stop_of_the_suite_is_not_observed_time(suite):
    suite.answer("api", "uuu")
    suite.watcher.look(suite.clock)
    suite.clock += 8  # less than the target's interval
    suite.watcher.look(suite.clock)
    suite.answer("api", "AA")
    suite.watcher.look(suite.clock)
    assert suite.get("/api/targets/api", "Target")["incident"]["unobserved"] == pytest.approx(8, abs=1)


def test_a_target_that_left_the_file_while_down_is_closed_once_and_starts_anew(broker_url, suite):
    suite.answer("db", "uuu")
    suite.look()
    smaller = Suite(broker_url, ["api"])
    smaller.look()
    smaller.look()
    assert [(alert["kind"], alert["resolved"]) for alert in suite.alerts()] == [("flip", False), ("removed", True)]
    row = suite.get("/api/targets/db", "Target")
    assert (row["state"], row["reliability"]["repairs"]) == ("unknown", 0)


def test_a_stale_target_is_not_up_in_the_metrics(suite):
    suite.answer("api", "A")
    suite.clock -= 600
    suite.answer("db", "A")
    suite.look()
    assert [key[1] for key in suite.metrics() if key[0] == "suite_target_up"] == ["api"]


def test_the_report_tells_one_late_target_from_a_stalled_suite(suite):
    suite.look()
    suite.answer("api", "A")
    suite.look(later=2)
    report = monitoring.read_report(suite.store)
    assert (report.up, list(report.late_causes), report.is_stalled) == (1, ["db"], False)
    suite.look(later=100)
    assert monitoring.read_report(suite.store).is_stalled


def test_the_simulated_call_center_is_idle_until_it_has_answered(broker_url, suite):
    assert suite.get("/api/state", "State")["targets"]["idle_default"]
    assert [row["name"] for row in suite.get("/api/targets?only=named", "Targets")["items"]] == ["api", "db"]
    suite.answer("default", "A")
    suite.look()
    assert not Suite(broker_url).get("/api/state", "State")["targets"]["idle_default"]


def test_after_a_restart_targets_are_not_checked_yet_until_their_answers_are_due(suite):
    suite.answer("api", "AA")
    suite.answer("db", "Auuu")
    suite.look()
    suite.look(later=600)
    assert summarize(monitoring.read_report(suite.store)) == "no disponibles: db; 1 de 2 aún sin consultar"
    for seconds in range(602, 630, 2):
        suite.look(later=seconds)
    assert "sin datos recientes: api" in summarize(monitoring.read_report(suite.store))
