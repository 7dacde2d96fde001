"""Checks that a receptor holds after their task has returned."""

import threading

import pytest

from comun import store
from comun.checks import make_requested
from comun.config.receptor_model import Component
from comun.config.targets import Target
from comun.ids import new_id
from comun.messages import Role, Status
from comun.messaging.code_watch import CodeWatch
from comun.store.outbox import Outbox
from comun.store.probe_leases import ProbeLeases
from comun.store.role_errors import read_errors
from observatorio.probes.background import Background
from observatorio.probes.function import FunctionProbe
from observatorio.probes.probe_queue import ProbeQueue
from receptor_de_callcenter.registered import RegisteredFunction
from tests.support.waiting import wait_until

(CHECK,) = make_requested([new_id(1_700_000_000_000_000, 1)])


@pytest.fixture
def client(broker_url):
    return store.connect(broker_url)


def test_a_held_check_is_leased_probed_once_and_forwarded_before_shutdown_ends(client):
    released, calls, forwarded = threading.Event(), [], []
    probe = FunctionProbe(lambda check_id: calls.append(check_id) or released.wait(60), 1)
    queue = ProbeQueue(Target("shop", Component("", "python", ""), timeout=60), probe, at_once=4)
    background = Background(ProbeLeases(client), forwarded.extend, grace=3)
    for receptor in (background, background, Background(ProbeLeases(client), forwarded.extend, grace=3)):
        receptor.start([(CHECK, queue)])
    assert ProbeLeases(client).leased([CHECK.id], now=0) == {CHECK.id}
    wait_until(lambda: calls, timeout=30)
    threading.Timer(0.05, released.set).start()
    background.shut_down(timeout=60)
    assert (calls, forwarded) == ([CHECK.id], [CHECK._replace(status=Status.AVAILABLE)])


def test_a_check_whose_registered_function_raises_gets_no_answer_and_the_line_is_named(client, request):
    code_watch = CodeWatch(client, Role.CALLCENTER)
    request.addfinalizer(code_watch.start().stop)
    function = RegisteredFunction(lambda check_id: {}[check_id], 2, code_watch)
    forwarded = []
    background = Background(ProbeLeases(client), forwarded.extend, grace=3)
    background.start([(CHECK, ProbeQueue(Target("default", function.component, timeout=60), function, at_once=2))])
    (error,) = wait_until(lambda: read_errors(client), timeout=30)
    background.shut_down(timeout=60)
    assert (forwarded, error.detail.partition(":")[0]) == ([], "KeyError")
    assert "test_background.py:" in error.places[0]


def test_a_lease_ends_by_the_outbox_clock_and_is_then_removed(client):
    leases, outbox = ProbeLeases(client), Outbox(client)
    start = outbox.clock(CHECK.trail[0])
    leases.renew(["a", "b"], 5)
    assert leases.leased(["a", "c"], start + 4_999_999) == {"a"}
    assert leases.leased(["a", "b"], outbox.clock(0, step=5_000_000)) == set()
    assert leases.renew(["a"], 5) == {"a"}
    assert leases.renew(["a", "c"], 5) == {"c"}
    assert client.zrange(store.PROBING, 0, -1) == ["a", "c"]
