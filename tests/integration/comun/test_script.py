"""A script over connections that it keeps, against a broker that restarts or stands still."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from comun import store
from comun.store.script import Script
from tests.support.broker_process import BrokerProcess


@pytest.fixture
def echo(broker_process: BrokerProcess) -> Script:
    return Script(store.connect(broker_process.url, timeout=20), "return ARGV[1]")


def test_each_thread_gets_its_own_answer_and_connections_are_used_again(echo: Script) -> None:
    words = [f"ñ{number}" for number in range(400)]
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(echo, words)) == words
    assert 1 <= len(echo._idle) <= 4


def test_a_broker_that_was_restarted_is_told_the_script_again(echo: Script, broker_process: BrokerProcess) -> None:
    echo("before")
    broker_process.kill()
    broker_process.start()
    assert echo("after") == "after"


def test_an_answer_that_came_late_is_nobody_elses(broker_process: BrokerProcess) -> None:
    echo = Script(store.connect(broker_process.url, timeout=0.5), "redis.call('SET', 'echo', 1) return ARGV[1]")
    echo("first")
    broker_process.client.client_pause(60_000, all=False)
    with pytest.raises(redis.TimeoutError):
        echo("late")
    broker_process.client.client_unpause()
    assert echo("next") == "next"


def test_a_fork_uses_no_connection_of_its_parent(echo: Script) -> None:
    echo("connects")
    (parents_connection,) = echo._idle
    echo._pid = os.getppid()
    assert echo("the child's") == "the child's"
    assert parents_connection not in echo._idle


@pytest.mark.parametrize(("code", "kept"), [("OOM", 1), ("READONLY", 0)])
def test_a_refusal_costs_no_connection_unless_it_is_a_replicas(broker_url: str, code: str, kept: int) -> None:
    script = Script(store.connect(broker_url, timeout=20), "return redis.error_reply(ARGV[1])")
    with pytest.raises(redis.ResponseError):
        script(f"{code} not now")
    assert len(script._idle) == kept
