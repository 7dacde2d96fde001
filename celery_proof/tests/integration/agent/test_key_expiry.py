"""A skipped wait removes only a key that the request created, and that no other client has changed."""

import random
import uuid

import pytest

from celery_accounting.faults import ANY_TASK, ClockEvent, ClockEventKind
from celery_proof.proof.inject.key_clock import KeyClock
from tests.support.effects_bench import open_bench

pytestmark = pytest.mark.extended
# What the request writes, and what another client may write to the same key without touching its expiry.
WRITES = [
    (["SET", "ñ 1"], ["SET", "theirs", "KEEPTTL"]),
    (["SETNX", b"\xff\x00"], ["APPEND", "theirs"]),
    (["INCRBY", 1], ["INCRBY", 1]),
    (["HSET", "ours", 1.5], ["HSET", "theirs", 1.5]),
    (["HSET", "ours", "a"], ["HSET", "ours", "b"]),
    (["SADD", "ours"], ["SADD", "theirs"]),
    (["RPUSH", "ours"], ["RPUSH", "ours"]),
    (["ZADD", 3, "ours"], ["ZINCRBY", 1, "ours"]),
]
INTRUSIONS = ("none", "before", "same_before", "after", "renewal", "other_task")
CLIENTS = """
import asyncio, redis, redis.asyncio

def plain(commands):
    with redis.from_url(REDIS, single_connection_client=True) as client:
        return [client.execute_command(*command) for command in commands]

def pipeline(commands):
    with redis.from_url(REDIS) as client:
        pipe = client.pipeline()
        for command in commands:
            pipe.execute_command(*command)
        return pipe.execute()

def coroutine(commands):
    async def send():
        async with redis.asyncio.from_url(REDIS) as client:
            return [await client.execute_command(*command) for command in commands]
    return asyncio.run(send())
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("expiry")) as bench:
        bench.start_worker("--concurrency=1")
        yield bench


def make_clock(bench):
    clock = KeyClock({bench.journal: bench.lease})
    clock.reset()
    return clock


def send_commands(bench, commands, client="plain"):
    """Send commands from a task, and return its id and their replies."""
    sent = bench.send(bench.write(f"return {client}({commands!r})", CLIENTS))
    return sent.id, bench.finish(sent)[0]


def skip_wait(bench, clock, task):
    ends = [operation for operation in bench.read() if operation.task == task and operation.has_ended]
    keys = [effect.describe_expiry(end.time / 1e6, task) for end in ends for effect in end.effects if effect.key]
    clock.write([*keys, ClockEvent(ClockEventKind.SKIPPED, wait=1_800, tasks=[ANY_TASK])])


@pytest.mark.parametrize("client", ["plain", "pipeline", "coroutine"])
def test_only_the_requests_own_keys_are_removed(bench, client):
    cases = [(uuid.uuid4().hex, *writes, intrusion) for writes in WRITES for intrusion in INTRUSIONS]
    random.Random(client).shuffle(cases)
    commands = {name: [] for name in ("request", *INTRUSIONS)}
    for key, ours, theirs, intrusion in cases:
        commands["request"] += [[ours[0], key, *ours[1:]], ["EXPIRE", key, 1_200]]
        name, *operands = {"same_before": ours, "renewal": ["EXPIRE", 1_200]}.get(intrusion, theirs)
        commands[intrusion].append([name, key, *operands])
    clock = make_clock(bench)

    for command in commands["before"] + commands["same_before"]:
        bench.redis.execute_command(*command)
    task, _replies = send_commands(bench, commands["request"], client)
    send_commands(bench, commands["other_task"], client)
    for command in commands["after"] + commands["renewal"]:
        bench.redis.execute_command(*command)
    expected = {key: None if intrusion == "none" else bench.redis.dump(key) for key, *_writes, intrusion in cases}
    skip_wait(bench, clock, task)
    _task, replies = send_commands(bench, [["EXISTS", key] for key in expected], client)

    assert [case for case in cases if bench.redis.dump(case[0]) != expected[case[0]]] == []
    assert replies == [content is not None for content in expected.values()]


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        (["SET KEY 0 NX EX 120"], "INCRBY KEY 120"),
        (["SET KEY 0 PX 120000"], "INCRBY KEY 120000"),
        (["SET KEY free NX"], "SET KEY NX KEEPTTL"),
        (["SETEX KEY 120 0"], "INCRBY KEY 120"),
        (["PSETEX KEY 120000 0"], "INCRBY KEY 120000"),
        (["MSET KEY 0 KEY:limit 120"], "INCRBY KEY 120"),  # another key's value
        (["MSET KEY:limit 120 KEY 0"], "INCRBY KEY 120"),
        (["SETRANGE KEY 0 7"], "DECRBY KEY 7"),  # an offset
        (["SET KEY 9", "DECRBY KEY 0"], "DECRBY KEY 9"),
        (["ZADD KEY NX 1 ours", "ZADD KEY CH 1 ours"], "ZADD KEY 1 NX"),
        (["RPUSH KEY a", "LSET KEY 0 b"], "RPUSH KEY 0"),  # an index
        (["RPUSH KEY a", "LINSERT KEY AFTER a b"], "RPUSH KEY a"),  # a pivot
        (["RPUSH KEY a", "LTRIM KEY 0 99"], "RPUSH KEY 99"),
        (["RPUSH KEY a b", "LPOP KEY 1"], "RPUSH KEY 1"),  # a count
        (["SET KEY 0", "EVAL return(1) 1 KEY 120"], "INCRBY KEY 120"),  # a script's argument
    ],
)
def test_an_option_is_not_the_content_of_a_key(bench, ours, theirs):
    """The request writes two keys alike, and another client then changes one of them."""
    clock = make_clock(bench)
    own_key = uuid.uuid4().hex
    shared_key = uuid.uuid4().hex
    lines = [line.replace("KEY", key) for key in (own_key, shared_key) for line in [*ours, "EXPIRE KEY 1200"]]
    task, _replies = send_commands(bench, [line.split() for line in lines])
    bench.redis.execute_command(*theirs.replace("KEY", shared_key).split())
    skip_wait(bench, clock, task)
    assert send_commands(bench, [["EXISTS", own_key], ["EXISTS", shared_key]])[1] == [0, 1]


@pytest.mark.parametrize(
    ("command", "is_reported"),
    [(["HSET", "online", "a", 1], False), (["HSETNX", "online", "a", 1], True), (["HLEN", "online"], True)],
)
def test_a_kept_key_is_reported_if_the_run_consults_it(bench, command, is_reported):
    clock = make_clock(bench)
    bench.redis.hset("online", "theirs", 1)
    skip_wait(bench, clock, send_commands(bench, [["EXPIRE", "online", 1_200]])[0])
    send_commands(bench, [command])
    assert [key.name for key in clock.read_kept_keys()] == ["online"] * is_reported
    assert (clock.read_expired_keys(), bench.redis.hget("online", "theirs")) == ([], b"1")


def test_an_own_key_is_kept_and_reported_if_it_cannot_be_checked(bench, request):
    clock = make_clock(bench)
    bench.redis.delete("mark")
    bench.redis.execute_command("ACL SETUSER default -eval")
    request.addfinalizer(lambda: bench.redis.execute_command("ACL SETUSER default +eval"))
    skip_wait(bench, clock, send_commands(bench, [["SETEX", "mark", 1_200, 1]])[0])
    assert send_commands(bench, [["EXISTS", "mark"]])[1] == [1]
    assert [key.name for key in clock.read_kept_keys()] == ["mark"]


def test_a_transaction_that_is_sent_by_hand_gets_only_its_own_replies(bench):
    _task, replies = send_commands(bench, [["MULTI"], ["INCRBY", uuid.uuid4().hex, 7], ["EXEC"]])
    assert replies[-1] == [7]


@pytest.mark.parametrize("shift", [-2_000, -3, 3])  # milliseconds
def test_a_key_is_kept_if_another_client_moves_its_expiry_only_slightly(bench, shift):
    clock = make_clock(bench)
    key = uuid.uuid4().hex
    task, _replies = send_commands(bench, [["SETEX", key, 1_200, 1]])
    bench.redis.set(key, 1, pxat=bench.redis.pexpiretime(key) + shift)
    skip_wait(bench, clock, task)
    assert send_commands(bench, [["EXISTS", key]])[1] == [1]


@pytest.mark.parametrize("client", ["plain", "pipeline", "coroutine"])
def test_the_keys_to_which_a_script_gave_a_short_expiry_are_kept_and_reported(bench, client):
    clock = make_clock(bench)
    keys = ["short", "long", "shorter", "untouched"]
    bench.redis.set("untouched", 1, ex=1_200)
    script = "for i, seconds in ipairs({1200, 9000, 600}) do redis.call('SET', KEYS[i], 1, 'EX', seconds) end"
    skip_wait(bench, clock, send_commands(bench, [["EVAL", script, len(keys), *keys]], client)[0])
    assert send_commands(bench, [["EXISTS", *keys]])[1] == [4]
    assert [key.name for key in clock.read_kept_keys()] == ["short", "shorter"]


@pytest.mark.parametrize(("extension", "is_left"), [(300, False), (900, True)])
def test_an_extended_lock_expires_at_its_new_time(bench, extension, is_left):
    clock = make_clock(bench)
    key = uuid.uuid4().hex
    body = f"lock = redis.from_url(REDIS).lock({key!r}, timeout=1_200); lock.acquire(); lock.extend({extension})"
    sent = bench.send(bench.write(body, CLIENTS))
    bench.finish(sent)
    skip_wait(bench, clock, sent.id)
    assert (send_commands(bench, [["EXISTS", key]])[1], clock.read_kept_keys()) == ([is_left], [])
