import json
import os
import signal
import subprocess
import sys
import time

import pytest
import redis

from comun import store
from comun.ids import new_id
from comun.installation import ROOT
from comun.store import heartbeat
from comun.store.retry import list_failing_loops
from experimento.supervision.probes import Probes, ProcessExit
from observatorio.watch.targets.journal import Journal
from tests.support.waiting import wait_until


def test_an_answer_that_nobody_expects_does_not_end_the_heartbeat(broker_url: str) -> None:
    client = store.connect(broker_url)
    broken = True

    def done() -> int:
        if broken:
            raise redis.ResponseError("nobody expects it")
        return 7

    loop = heartbeat.make_loop(client, "platform", done).start()
    try:
        assert wait_until(lambda: list_failing_loops().get("heartbeat-platform"), timeout=20) == "ResponseError"
        broken = False
        (beat,) = wait_until(lambda: heartbeat.read_live_beats(client, time.time()), timeout=20)
        assert (beat["role"], beat["done"]) == ("platform", 7)
        assert beat["failing"]["heartbeat-platform"] == "ResponseError"  # until the turn after the one that worked
        wait_until(
            lambda: all(
                "heartbeat-platform" not in each["failing"] for each in heartbeat.read_live_beats(client, time.time())
            ),
            timeout=20,
        )
    finally:
        loop.stop()


def test_a_beat_counts_what_the_broker_refused_the_process(broker_url: str) -> None:
    client = store.connect(broker_url)
    client.config_set("maxmemory", 1)
    before = store.refusals["OOM"]
    loop = heartbeat.make_loop(client, "callcenter", lambda: 0).start()
    try:
        wait_until(lambda: store.refusals["OOM"] > before, timeout=20)  # its own beats, among others
        client.config_set("maxmemory", 0)
        (beat,) = wait_until(lambda: heartbeat.read_live_beats(client, time.time()), timeout=20)
        assert beat["refused"]["OOM"] > before
    finally:
        loop.stop()


BEATS = """
import os, sys
from comun import store
from comun.store import heartbeat
client = store.connect(sys.argv[1])
heartbeat.make_loop(client, "platform", lambda: 0).start()
while not heartbeat.read_beats(client):
    pass
print("beats", flush=True)
input()
"""


@pytest.mark.parametrize(("end", "left"), [("sys.exit(0)", 0), ("os._exit(1)", 1)], ids=["in order", "killed"])
def test_a_process_that_ends_in_order_takes_its_beat_back(broker_url: str, end: str, left: int) -> None:
    process = subprocess.run(
        [sys.executable, "-c", BEATS + end, broker_url],
        input="\n",
        cwd=ROOT,
        text=True,
        capture_output=True,
        check=False,
    )
    assert process.stdout == "beats\n", process.stderr
    assert len(heartbeat.read_beats(store.connect(broker_url))) == left


STOPS_ITSELF = """
import os, signal, sys, threading, time
from comun import store
from comun.store import heartbeat
beats = 0

def act(point):
    if beats == 2 and point == sys.argv[2]:
        os.kill(os.getpid(), signal.SIGSTOP)
    if beats == 2 and (point, sys.argv[2]) == ("before the write", "slow store"):
        time.sleep(3)
    return 0

def after():
    global beats
    act("after the write")
    if beats == 1 and sys.argv[2] == "between beats":
        threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGSTOP)).start()
    beats += 1

def done():
    global beats
    act("before the write")
    if beats == 2 and sys.argv[2] == "in a failed beat":
        beats += 1
        os.kill(os.getpid(), signal.SIGSTOP)
        raise OSError("the beat fails")
    return 0

heartbeat.make_loop(store.connect(sys.argv[1]), "platform", done, after=after).start()
while beats < 4:
    time.sleep(0.05)
"""


@pytest.mark.extended
@pytest.mark.parametrize("point", ["before the write", "after the write", "between beats", "in a failed beat"])
def test_a_pause_is_recorded_wherever_in_a_beat_it_begins(broker_url: str, point: str) -> None:
    with subprocess.Popen([sys.executable, "-c", STOPS_ITSELF, broker_url, point], cwd=ROOT) as process:
        os.waitpid(process.pid, os.WUNTRACED)
        start = time.time()
        time.sleep(3)
        end = time.time()
        process.send_signal(signal.SIGCONT)
    (event,) = Journal(store.connect(broker_url)).events()
    assert event["role"] == "platform"
    assert (event["at"], event["at"] + event["lasted"]) == pytest.approx((start, end), abs=1)


@pytest.mark.extended
def test_a_slow_beat_is_no_pause(broker_url: str) -> None:
    subprocess.run([sys.executable, "-c", STOPS_ITSELF, broker_url, "slow store"], cwd=ROOT, check=True)
    assert Journal(store.connect(broker_url)).events() == []


def test_who_was_seen_to_end_is_not_there_any_more_and_neither_is_what_it_left(broker_url: str) -> None:
    client, probes = store.connect(broker_url), Probes(broker_url, "")
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    now = time.time()
    for pid in (os.getpid(), dead.pid):
        heartbeat.record_exit(client, "api", pid, at=now, how="x")  # two entries of this host
    assert probes.tell_end(ProcessExit("api", 2**22 + 1, now, "señal SIGKILL"))
    found = {beat["pid"]: beat for beat in heartbeat.read_beats(client).values()}
    assert found.keys() == {os.getpid(), 2**22 + 1}
    assert found[2**22 + 1]["how"] == "señal SIGKILL"
    assert heartbeat.read_live_beats(client, now) == []
    assert probes.tell_end(ProcessExit("api", 2**22 + 1, now, None))  # it was told to end: nothing to be noted
    assert {beat["pid"] for beat in heartbeat.read_beats(client).values()} == {os.getpid()}


def test_an_end_is_not_told_to_a_broker_that_is_away() -> None:
    assert not Probes("redis://127.0.0.1:1/0", "").tell_end(ProcessExit("api", 1, 1.0, None))


def test_what_a_host_with_a_wrong_clock_had_in_hand_is_its_own_only_while_it_beats(broker_url: str) -> None:
    client, check_id, now = store.connect(broker_url), new_id(1_790_000_000_000_000, 1), 0.0
    in_hand = heartbeat.ChecksInProgress(client, settling=60, clock=lambda: now)
    for now in (0.0, 1.0, 2.0):
        _beat(client, time.time() + 600 + now, [check_id])  # ten minutes ahead
        assert in_hand.ids() == {check_id}
    now = 2.0 + heartbeat.MAX_SILENCE + 0.1
    assert in_hand.ids() == set()


def test_a_check_that_a_worker_has_done_with_is_on_its_way_for_a_while_unless_the_worker_ended(broker_url: str) -> None:
    """Its answer may wait in a queue: overtaken as it was, it would be sent again at once."""
    client, check_id, now = store.connect(broker_url), new_id(1_790_000_000_000_000, 1), 0.0
    in_hand = heartbeat.ChecksInProgress(client, settling=2, clock=lambda: now)
    for now, ids, expected in ((0.0, [check_id], {check_id}), (1.9, [], {check_id}), (2.1, [], set())):
        _beat(client, now, ids)
        assert in_hand.ids() == expected
    _beat(client, 3.0, [check_id])
    assert in_hand.ids() == {check_id}
    _beat(client, 4.0, [], ended=4.0, how="SIGKILL")
    assert in_hand.ids() == set()


def _beat(client: redis.Redis, at: float, in_hand: list[str], **end: object) -> None:
    told = {"role": "callcenter", "pid": 1, "host": "far", "started": 0.0, "beat": at, "done": 0, "in_hand": in_hand}
    client.hset(store.WORKERS, "far", json.dumps(told | end))
