"""What the proof makes of a request without a fault that runs no task, or is refused."""

import time
from types import SimpleNamespace

import pytest

from celery_proof.proof.model.evidence import RequestState
from celery_proof.proof.observe.follower import Follower
from celery_proof.proof.observe.probe import Probe
from celery_proof.proof.observe.sending import LockedOut, Missed, Refused
from comun.config.settings import Settings
from experimento.account.outcomes import Ending, Outcome
from experimento.system.reading import read_system


@pytest.fixture
def follower(tmp_path):
    """A follower that sends nothing, so that neither address is ever used."""
    (tmp_path / "journal").mkdir()
    file = tmp_path / "shop.toml"
    file.write_text(
        'name = "shop"\n[app]\nbroker = "redis://broker.test"\njournals = "journal"\n[put]\ntask = "bill"\n'
    )
    return Follower(read_system(file, {}.get), Settings.load(), on_wait=print)


def refuse():
    raise Refused("already exists")


@pytest.mark.parametrize(
    ("postponed", "reply", "request_id"),
    [
        ({}, None, "r1"),  # an answer from a cache
        ({"t1": "remind"}, None, "r1"),  # no worker has received its reminder
        ({}, SimpleNamespace(check_words=refuse), ""),  # only this one may be a rate limit
    ],
)
def test_an_undecided_request_keeps_its_time_and_its_id(follower, monkeypatch, postponed, reply, request_id):
    state = RequestState([], Ending(Outcome.DONE))
    monkeypatch.setattr("celery_proof.proof.observe.baselines.wait_for_state", lambda _probe: state)
    monkeypatch.setattr(Probe, "postponed_tasks", postponed)
    with follower.make_probe() as probe:
        probe.sent_at = time.time()
        probe.mark_response("r1")
        probe.reply = reply
        row = follower.follow_missed(probe, Missed("no task")).row
    assert (row.outcome, row.request) == ("unknown", request_id)
    assert row.seconds


def test_nothing_is_sent_after_three_refusals_in_a_row(follower):
    def send(probe):
        follower.follow_missed(probe, Refused("400"))

    follower.run_request(send)
    follower.run_request(send)
    with pytest.raises(LockedOut):
        follower.run_request(send)
    with pytest.raises(LockedOut):
        follower.run_request(lambda _probe: pytest.fail("a request was sent"))
