"""On every kind of system, a requirement that was broken is "not met", or says that it cannot be checked."""

import json
import random
import time
from dataclasses import replace

import pytest
import redis
from rich.console import Console

from celery_accounting.event import compose
from comun.config.settings import Settings
from comun.messages import Status
from experimento.account import collect
from experimento.exits import Exit
from experimento.reports import formats
from experimento.reports.judge_folder import judge_folder
from experimento.runs import records
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.settling import SettleLimits
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import read_system
from experimento.workload.load import ClosedModel
from experimento.workload.next_step import describe_next_step
from experimento.workload.run import RunSpec, reconcile_run
from tests.simulated.experimento.judgement.test_summary import altered, judged
from tests.support.evidence import DONE, FAILED, declare, send_all, write_experiment
from tests.support.made_run import make_run

pytestmark = pytest.mark.extended
SOURCES = {
    "answers": (),
    "file": ("file",),
    "set": ("set",),  # a witness that does not count
    "backend": ("backend",),
    "journals": ("journals",),
    "journals and file": ("journals", "file"),
}
SENT_ID = "[put]\nurl = 'http://127.0.0.1:1/orders/{id}'\n"
ANSWERED_ID = "[put]\nurl = 'http://127.0.0.1:1/orders'\n[request]\nid = { json = '/id' }\n"


class Application:
    """The client's records and the application's evidence for a load of one request every 100 ms."""

    def __init__(self, folder, broker_url, sources, put=SENT_ID, skew=0):
        self.folder, self.url, self.sources, self.put, self.skew = folder, broker_url, sources, put, skew
        self.records, self.lines, self.effects, self.results = [], [], [], {}
        self.now = time.time_ns() // 1_000 - 200_000_000

    def request(self, code=200, *, events=DONE, effects=1, result="SUCCESS", latency=5_000, run=1_000, task="shop.pay"):
        name, self.now = f"order-{len(self.records)}", self.now + 100_000
        outcome = {200: RequestOutcome.ACCEPTED, None: RequestOutcome.UNKNOWN}.get(code, RequestOutcome.REFUSED)
        seen = name if code == 200 or self.put == SENT_ID else None
        self.records.append(Record(seen, self.now, self.now, self.now + latency, outcome, code))
        self.publish(name, self.now + 2_000, events, run, task)
        self.effects += [name] * effects
        self.results |= {name: result} if result else {}
        return name

    def publish(self, name, at, events=DONE, run=1_000, task="shop.pay"):
        details = {"published": "celery", "received": "celery", "failed": "ValueError"}
        for step, kind in enumerate(events):
            moment = at + self.skew + step * run
            line = compose("7.a", len(self.lines) + 1, moment, kind, name, name, "", name, task, details.get(kind, ""))
            self.lines.append(line)

    def judge(self, *texts):
        for name in ("celery-accounting", "results", "run"):
            (self.folder / name).mkdir()
        (self.folder / "celery-accounting" / "host.1.tsv").write_bytes(b"".join(self.lines))
        (self.folder / "mails").write_text("".join(f"{name}\n" for name in self.effects))
        if "backend" in self.sources:
            for name, status in self.results.items():
                (self.folder / "results" / f"celery-task-meta-{name}").write_text(json.dumps({"status": status}))
        declare(self.url)
        with redis.from_url(self.url) as client:
            client.sadd("mailed", *self.effects)
        tables = {
            "journals": f"[app]\nbroker = '{self.url}'\n",
            "file": "[[witness]]\nfile = 'mails'\n",
            "set": f"[[witness]]\nredis = '{self.url}'\nkey = 'mailed'\n",
            "backend": "[[witness]]\nresult_backend = 'file://results'\n",
        }
        file = write_experiment(self.folder, self.put + "".join(tables[name] for name in self.sources))
        with (self.folder / "run" / records.RECORDS).open("w") as stream:
            records.write_records(stream, self.records)
        plan = {"version": 2, "started": self.records[0].intended, "ended": self.now, "interrupted": False}
        reconcile_run(
            self.folder / "run",
            {**plan, "warnings": [], "requirements": list(texts)},
            self.records,
            ApplicationEvidence(read_system(file, {}.get), Settings(var_dir=self.folder)),
            Console(quiet=True),
            settle=SettleLimits(0),
        )
        return judge_folder(self.folder / "run", [parse_requirement(text, ["pay"]) for text in texts])


@pytest.fixture(autouse=True)
def _poll_quickly(monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)


NOTHING = {"events": (), "effects": 0, "result": None}
ALL, WITH_JOURNALS = set(SOURCES), {"journals", "journals and file"}
FAULTS = {  # requirement → what the last requests do, and the kinds of system that can show it
    "service>=99%": ({"code": 500, **NOTHING}, ALL),
    "reported>=99%": ({"code": 500, **NOTHING}, set()),
    "p99<50ms": ({"latency": 90_000}, ALL),
    "end_to_end_p99<1s": ({"run": 900_000}, WITH_JOURNALS),
    "pay_p99<1s": ({"run": 900_000}, WITH_JOURNALS),
    "lost==0": ({**NOTHING, "events": ("published",)}, ALL - {"answers", "backend"}),
    "duplicated==0": ({"events": (*DONE, *DONE[1:]), "effects": 2}, {"file", *WITH_JOURNALS}),
    "unexpected==0": ({"code": 402}, ALL - {"answers"}),
    "altered==0": ({"events": FAILED, "result": "FAILURE"}, {"journals and file"}),
    "unanswered==0": ({"events": FAILED, "effects": 0, "result": "FAILURE"}, {"backend", *WITH_JOURNALS}),
    "in_flight==0": ({"events": ("published",), "effects": 0, "result": "STARTED"}, {"backend", *WITH_JOURNALS}),
}


@pytest.mark.parametrize("kind", SOURCES)
@pytest.mark.parametrize("text", FAULTS)
def test_a_broken_requirement_is_never_met(text, kind, tmp_path, broker_url):
    fault, able = FAULTS[text]
    application = Application(tmp_path, broker_url, SOURCES[kind])
    for _number in range(400):  # the healthy ones are enough for a wrong "met"
        application.request()
    faulty_names = [application.request(**fault) for _number in range(120)]
    if text == "in_flight==0" and kind in WITH_JOURNALS:
        send_all(broker_url, faulty_names)
    (item,) = application.judge(text)["requirements"]
    assert item["verdict"] == ("not_met" if kind in able else "inconclusive"), item["reason"]
    assert kind in able or any(
        words in item["reason"] for words in ("no se puede comprobar", "no se sabe", "no cuándo")
    )


@pytest.mark.parametrize("kind", SOURCES)
def test_a_healthy_system_meets_every_requirement_that_it_could_fail(kind, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, SOURCES[kind])
    for _number in range(420):
        application.request()
    assert application.judge(*(text for text, (_fault, able) in FAULTS.items() if kind in able))["exit"] == Exit.MET


@pytest.mark.parametrize("text", [text for text in FAULTS if text != "pay_p99<1s"])
def test_the_suite_can_fail_every_requirement(text):
    run = make_run(420, slowness=1_000, fails=lambda number: number % 3 == 2)
    trail = next(iter(run.trails.values()))
    ends = {"unanswered==0": trail._replace(status=Status.UNANSWERED), "in_flight==0": trail._replace(status=None)}
    findings = dict.fromkeys(("lost", "duplicated", "unexpected", "altered"), 1)
    (item,) = judged(altered(run, ends.get(text, trail), **findings), text)["requirements"]
    assert item["verdict"] == "not_met"


def load_with_refusals(application, rng, **refusal):
    refused = 0
    for _number in range(120):
        is_refused = rng.random() < 0.3
        application.request(**(refusal if is_refused else {}))
        refused += is_refused
    return refused


@pytest.mark.parametrize("skew", [0, 7_000_000, -40_000_000])
@pytest.mark.parametrize("others", [0, 2])
def test_a_refusal_without_an_id_is_found_by_its_publication(skew, others, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["journals"], ANSWERED_ID, skew)
    application.publish("earlier", application.now - 5_000_000)
    refused = load_with_refusals(application, random.Random(skew), code=402)
    application.request(402, **NOTHING)  # so that the counts do not simply agree
    for number in range(others):
        application.publish(f"other-{number}", application.now - 50_000 - number * 100_000)
    summary = application.judge("unexpected==0")
    assert (summary["exit"], summary["requirements"][0]["observed"]) == (Exit.NOT_MET, refused)
    for form in ("text", "html", "markdown"):
        assert "pero publicó shop" in formats.render(summary, form)


def test_work_on_refused_requests_fails_a_run_only_if_that_is_required(tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["journals"])
    refused = load_with_refusals(application, random.Random(1), code=402)
    summary = application.judge("lost==0")
    assert (summary["exit"], summary["accounting"]["unexpected"]["count"]) == (Exit.MET, refused)
    assert f"trabajó en {refused} peticiones que había rechazado" in formats.render(summary, "text")


@pytest.mark.parametrize("put", [SENT_ID, ANSWERED_ID])
@pytest.mark.parametrize(
    "refusal",
    [
        {"code": 402, **NOTHING},
        {"code": 500, **NOTHING, "events": ("unsent",)},  # the broker was away
        {"code": 402, "effects": 0, "task": "shop.notify_decline"},
        {"code": None},  # the client gave up, and the application went on
        {"code": 504},
    ],
)
def test_these_are_not_unexpected(refusal, put, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["journals", "file"], put)
    load_with_refusals(application, random.Random(2), **refusal)
    assert application.judge("unexpected==0")["requirements"][0]["verdict"] == "met"


@pytest.mark.parametrize("seed", range(3))
def test_other_clients_are_not_taken_for_refused_requests(seed, tmp_path, broker_url):
    application, rng = Application(tmp_path, broker_url, ["journals"], ANSWERED_ID), random.Random(seed)
    load_with_refusals(application, rng, code=402, latency=40_000, **NOTHING)
    for number in range(60):
        application.publish(f"other-{number}", application.now - rng.randrange(12_000_000))
    (item,) = application.judge("unexpected==0")["requirements"]
    assert (item["verdict"], item["observed"], "otro cliente" in item["reason"]) == ("inconclusive", None, True)


def test_a_witness_cannot_find_a_refusal_without_an_id(tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["file"], ANSWERED_ID)
    refused = load_with_refusals(application, random.Random(3), code=402)
    summary = application.judge("unexpected==0")
    assert (summary["verdict"], summary["accounting"]["unchecked"]["unexpected"]) == ("inconclusive", refused)
    assert f"Inesperado: no se puede comprobar en {refused} peticiones" in formats.render(summary, "text")


def test_a_witness_that_knows_no_accepted_request_clears_no_refusal(tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["file"])
    application.now = time.time_ns() // 1_000 - 200_000_000
    application.effects.append("an-id-of-another-kind")
    application.request(effects=0)
    application.request(402, **NOTHING)
    assert application.judge("unexpected==0")["accounting"]["unchecked"]["unexpected"] == 1


@pytest.mark.parametrize(("age", "verdict"), [(200, "met"), (13, "inconclusive")])
def test_a_witness_clears_a_refusal_only_after_its_deadline(age, verdict, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["file"])
    application.now = time.time_ns() // 1_000 - age * 1_000_000
    load_with_refusals(application, random.Random(4), code=402, **NOTHING)
    assert application.judge("unexpected==0")["verdict"] == verdict


@pytest.mark.parametrize("text", ["unexpected==0", "unanswered==0", "altered==0"])
@pytest.mark.parametrize("journaled", [0, 1])
def test_journals_that_miss_requests_clear_none_of_them(text, journaled, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["journals", "file"], ANSWERED_ID)
    for _number in range(journaled):
        application.request()
    for code in (200, 402, 200):
        application.request(code, events=())
    assert application.judge(text)["verdict"] == "inconclusive"


def test_a_witness_of_effects_cannot_tell_that_no_task_failed(tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["file"])
    application.request(events=FAILED)  # after its effect
    assert application.judge("unanswered==0")["verdict"] == "inconclusive"


def test_a_run_stored_without_the_search_for_refusals_does_not_meet_it():
    run = make_run(400, fails=lambda number: number % 3 == 2, available=1, experiment="shop")
    assert judged(run, "unexpected==0")["verdict"] == "inconclusive"
    assert judged(replace(run, plan={}), "unexpected==0")["verdict"] == "met"  # the suite always looked


@pytest.mark.parametrize(("where", "is_warned"), [("", True), ("[request]\nwhere = { '/ok' = true }\n", False)])
def test_a_run_says_when_it_checked_only_the_status(where, is_warned, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, [], SENT_ID + where)
    for _number in range(400):
        application.request()
    summary = application.judge("service>=99%")
    assert summary["exit"] == Exit.MET
    for form in ("text", "html", "markdown"):
        assert ("solo se comprueba el código de estado" in formats.render(summary, form)) is is_warned


@pytest.mark.parametrize("kind", ["journals", "file", "backend"])
@pytest.mark.parametrize("where", ["", "where = { '/ok' = true }\n"])
def test_a_run_with_sources_says_that_it_did_not_check_the_body(kind, where, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, SOURCES[kind], ANSWERED_ID + where)
    application.request()
    text = formats.render(application.judge("service>=99%"), "text")
    assert ("las tareas o los testigos, pero no el cuerpo de la respuesta" in text) is (not where)
    assert "solo se comprueba el código" not in text


def test_unexpected_says_how_many_requests_it_skipped(tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["journals"])
    for code in (200, 502, 504, None):
        application.request(code)
    application.request(503, **NOTHING)
    (item,) = application.judge("unexpected==0")["requirements"]
    assert (item["verdict"], "no se cuentan 3 peticiones con 502, 504" in item["reason"]) == ("met", True)


@pytest.mark.parametrize(
    ("kind", "texts", "is_said"), [("answers", (), True), ("answers", ("service>=99%",), False), ("file", (), False)]
)
def test_a_default_requirement_is_not_dropped_in_silence(kind, texts, is_said, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, SOURCES[kind])
    application.request()
    text = formats.render(application.judge(*texts), "text")
    assert ("lost==0: no se puede comprobar sin diarios" in text) is is_said


@pytest.mark.parametrize(
    ("kind", "text", "is_warned"),
    [
        ("journals", "service>=99%", True),
        ("journals", "unanswered==0", False),  # an exact count
        ("answers", "lost==0", False),  # it cannot be checked
        ("answers", "end_to_end_p99<1s", False),
    ],
)
def test_only_a_sample_gets_the_warning_against_reruns(kind, text, is_warned, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, SOURCES[kind])
    application.request(events=FAILED)
    summary = application.judge(text)
    assert summary["verdict"] != "met"
    for form in ("text", "html", "markdown"):
        assert ("o repita la ejecución" in formats.render(summary, form)) is is_warned


def test_an_end_to_end_time_without_sources_asks_for_journals_or_witnesses(tmp_path, broker_url):
    application = Application(tmp_path, broker_url, [])
    application.request()
    (item,) = application.judge("end_to_end_p99<1s")["requirements"]
    assert ("diarios" in item["reason"], "testigos" in item["reason"]) == (True, True)


def next_step(application, summary):
    order = RunSpec(read_system(application.folder / "experiment.toml", {}.get), ClosedModel(1, 100, 0), timeout=1)
    return describe_next_step(summary, order, "load", [])


@pytest.mark.parametrize("healthy", [0, 50])
def test_capacity_is_not_advised_for_tasks_that_fail(healthy, tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["journals"])
    for number in range(100):
        application.request(events=DONE if number < healthy else FAILED)
    assert "experimento check " in next_step(application, application.judge("service>=99%"))


def test_a_short_flawless_run_gives_one_sample_size(tmp_path, broker_url):
    application = Application(tmp_path, broker_url, ["journals"])
    for _number in range(100):
        application.request()
    summary = application.judge("service>=99%", "p99<1s", "pay_p99<1s")
    # 369 is the least n with exp(-n / 100) <= 0.025.
    assert all("pide 369 peticiones" in item["reason"] and item["more"] == 269 for item in summary["requirements"])
    assert "pide 369 peticiones" in next_step(application, summary)
