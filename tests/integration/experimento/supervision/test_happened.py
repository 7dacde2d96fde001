"""Who tells a load what happened to the suite meanwhile: its supervisor, else its monitor, else nobody."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from comun import store
from comun.config.receptor_model import parse
from comun.config.settings import Settings
from comun.store import receptor_choice
from experimento.runs.events import Event, EventKind
from experimento.supervision.event_log import EventLog
from experimento.supervision.running import Running, publish, take_lock
from experimento.system.evidence.suite_evidence import SuiteEvidence
from observatorio.panel.history import format_events
from observatorio.watch.outages import OutageKind, ProcessOutage
from observatorio.watch.targets.journal import Journal
from tests.support.stub import Handler, serving

START, END = 1_790_000_000_000_000, 1_790_000_060_000_000


class Tells(Handler):
    """A monitor that noted a restart in the first minute and one before it."""

    def do_GET(self) -> None:
        at = [START / 1e6 + 12.5, START / 1e6 - 1]
        self.answer(200, {"events": [{"at": each, "kind": "restart", "text": f"reinicio {self.path}"} for each in at]})


@pytest.fixture
def settings(tmp_path: Path) -> Settings:
    return Settings(var_dir=tmp_path, logs_dir=tmp_path)


def test_a_supervisor_tells_what_lies_within_the_run(settings: Settings) -> None:
    lock = take_lock(settings.var_dir)
    assert lock is not None
    made_with = {
        "settings": {"MONITOR_MAX_IN_FLIGHT": "60"},
        "versions": {"python": "3"},
        "commit": "ab",
        "changes": None,
    }
    here = Running(
        "http://127.0.0.1:5000", "redis://127.0.0.1:1/0", settings.logs_dir, os.getpid(), made_with=made_with
    )
    publish(settings.var_dir, here)
    log = EventLog(settings.var_dir, print)
    log.note(EventKind.ENDED, "logs", code=-9, at=START / 1e6 - 1)
    log.note(EventKind.ENDED, "logs", code=-9, at=START / 1e6 + 1)
    found = SuiteEvidence("http://127.0.0.1:5000/status", settings).happened(START, END)
    unknown = "el broker no contestaba al terminar, así que no se sabe si algún proceso estuvo en pausa"
    assert found == (
        "supervisor",
        [Event(EventKind.ENDED, "logs", START + 1_000_000, -9), Event(EventKind.NOTED, "broker", END, detail=unknown)],
    )
    assert SuiteEvidence("http://127.0.0.1:5001/status", settings).happened(START, END) == (None, [])  # another one's
    told = SuiteEvidence("http://127.0.0.1:5000/status", settings).told()["made_with"]
    assert (told["of"], told["settings"], told["commit"]) == ("suite", {"MONITOR_MAX_IN_FLIGHT": "60"}, "ab")
    assert told["versions"] == {"python": "3", "broker": None}  # it does not answer
    assert SuiteEvidence("http://127.0.0.1:5001/status", settings).told()["made_with"]["of"] == "load"
    os.close(lock)


def test_a_run_has_the_outages_that_overlap_it_from_either_source(settings: Settings, broker_url: str) -> None:
    start = START / 1e6
    journal = Journal(store.connect(broker_url))
    journal.write_outages(
        [
            ProcessOutage(OutageKind.SILENCE, "logs", start - 20, start - 10),
            ProcessOutage(OutageKind.SILENCE, "logs", start - 5, start + 3),
            ProcessOutage(OutageKind.EXIT, "platform", start + 50, start + 55, "código 3", is_open=True),
            ProcessOutage(OutageKind.EXIT, "platform", start + 50, start + 61, "código 3", is_open=True),
            ProcessOutage(OutageKind.SILENCE, "logs", start + 70, start + 80),
        ]
    )
    expected = {
        Event(EventKind.SILENT, "logs", START - 5_000_000, until=START + 3_000_000),
        Event(EventKind.DOWN, "platform", START + 50_000_000, None, "código 3", START + 61_000_000, is_open=True),
    }

    class ShowsTimeline(Handler):
        def do_GET(self) -> None:
            self.answer(200, {"events": format_events(journal.read_timeline(start + 90))})

    with serving("ok", ShowsTimeline) as stub:
        own = replace(settings, monitor_port=stub.server_address[1])
        source, events = SuiteEvidence(stub.url, own).happened(START, END)
    assert (source, set(events)) == ("monitor", expected)

    lock = take_lock(settings.var_dir)
    assert lock is not None
    publish(settings.var_dir, Running("http://127.0.0.1:5000", broker_url, settings.logs_dir, os.getpid()))
    source, events = SuiteEvidence("http://127.0.0.1:5000/status", settings).happened(START, END)
    os.close(lock)
    assert (source, set(events)) == ("supervisor", expected)
    assert {Event.from_line(event.to_line()) for event in events} == expected


def test_without_a_supervisor_the_monitor_tells_what_it_noted(settings: Settings) -> None:
    with serving("ok", Tells) as stub:
        own = replace(settings, monitor_port=stub.server_address[1])
        source, [event] = SuiteEvidence(stub.url, own).happened(START, END)
        assert (source, event.kind, event.at) == ("monitor", EventKind.NOTED, START + 12_500_000)
        assert event.detail == "reinicio /api/history?from=1790000000&to=1790000061"
        told = SuiteEvidence(stub.url, own).told()["made_with"]
    assert told["of"] == "load"
    assert "settings" not in told  # those of the suite's own terminals
    assert SuiteEvidence(stub.url, own).happened(START, END) == (None, [])  # now nobody is there


def test_a_run_is_made_with_the_receptor_that_was_set_meanwhile(settings: Settings, broker_url: str) -> None:
    lock = take_lock(settings.var_dir)
    assert lock is not None
    address, client = "http://127.0.0.1:5000", store.connect(broker_url)
    made_with = {"settings": {}, "versions": {}, "commit": "ab", "changes": None}
    publish(settings.var_dir, Running(address, broker_url, settings.logs_dir, os.getpid(), made_with=made_with))
    configured, slow = parse("bernoulli?p=0.9"), parse("bernoulli?p=0.9&latency=300ms")
    for model, told in ((configured, {}), (slow, {"RECEPTOR_MODEL": slow.shown})):
        receptor_choice.choose(client, model, configured=configured.shown)
        assert SuiteEvidence(f"{address}/status", settings).told()["made_with"]["settings"] == told
    os.close(lock)
