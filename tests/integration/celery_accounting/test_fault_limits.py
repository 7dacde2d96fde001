"""A time limit that the agent expires at once does what the pool's own does after its wait."""

import socket
import uuid

import psutil
import pytest

from tests.support.effects_bench import open_bench
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended

BODY = """
with open(f"{{current_task.request.id}}.txt", "w", buffering=1) as file:
    port = current_task.request.headers["port"]
    url = f"http://127.0.0.1:{{port}}"
    try:
        {call}
    except BaseException as error:
        print(type(error).__name__, file=file)
        raise
"""
LOCKING_BODY = """
store = redis.Redis.from_url(REDIS)
store.hset(current_task.request.id, mapping=dict(pid=os.getpid(), lock=1))
try:
    requests.post(URL)
    time.sleep(current_task.request.headers["wait"])
finally:
    {cleanup}
    store.hdel(current_task.request.id, "lock")
"""
SETUP = """
import asyncio, os, smtplib, subprocess, time, httpx, redis, requests
from celery_accounting.effects.recorder import guard
from celery import current_task
"""
CALLS = {
    "requests": "requests.post(url if port else URL)",
    "httpx": "httpx.post(url if port else URL, timeout=None)",
    "httpx-async": "asyncio.run(httpx.AsyncClient(timeout=None).post(url if port else URL))",
    "mail": "smtplib.SMTP(SMTP[0], port or SMTP[1]).sendmail('a@example.org', 'b@example.org', 'Subject: s')",
    "child": "subprocess.run(['sleep', str(port)])",
}


@pytest.fixture(scope="module")
def bench(request, tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("limits")) as bench:
        bench.start_worker("--concurrency=1", f"--pool={request.param}")
        yield bench


def read_ending(bench, sent):
    """Return what the task's code caught, and what its client gets."""
    result = sent.get(timeout=60, interval=0.01, propagate=False)
    state = sent.state
    sent.backend = None  # the failure's traceback keeps it alive, and it would unsubscribe after Redis is gone
    caught = bench.folder / f"{sent.id}.txt"
    wait_until(caught.read_text, 30)
    return caught.read_text(), state, type(result).__name__


@pytest.mark.parametrize(
    ("bench", "limit", "call"),
    [
        ("prefork", "soft_time_limit", "requests"),
        *(pytest.param("prefork", "soft_time_limit", call, marks=pytest.mark.slow) for call in list(CALLS)[1:]),
        # On a busy machine, a real SIGKILL may come before the `except` block has written.
        *(pytest.param("prefork", "time_limit", call, marks=pytest.mark.slow) for call in CALLS),
        ("gevent", "time_limit", "requests"),
        pytest.param("gevent", "time_limit", "child", marks=pytest.mark.slow),
    ],
    indirect=["bench"],
    scope="module",
)
def test_an_expired_limit_ends_a_call_as_a_real_one_does(bench, limit, call):
    module = bench.write(BODY.format(call=CALLS[call]), SETUP)
    patient = {limit: 600, "headers": {"port": 0}}
    effect = bench.finish(bench.send(module, **patient))[1][-1]
    with socket.create_server(("127.0.0.1", 0)) as silent:
        real_ending = read_ending(bench, bench.send(module, headers={"port": silent.getsockname()[1]}, **{limit: 2}))
    task = uuid.uuid4().hex
    bench.request_fault(task, effect.site, "time_limit")

    assert "time_limit" in effect.extra_faults
    assert read_ending(bench, bench.send(module, task_id=task, **patient)) == real_ending


@pytest.mark.parametrize("bench", ["prefork"], indirect=True, scope="module")
@pytest.mark.parametrize(
    ("cleanup", "is_real", "is_released"),
    [
        ("time.sleep(0.2)", False, False),
        # On a busy machine, these two may miss their 0.1 s.
        pytest.param("time.sleep(0.2)", True, False, marks=pytest.mark.slow),
        pytest.param("guard(time.sleep, 0.2)", False, True, marks=pytest.mark.slow),  # the agent's own time
    ],
)
def test_a_hard_limit_cuts_a_slow_cleanup_short(bench, cleanup, is_real, is_released):
    module = bench.write(LOCKING_BODY.format(cleanup=cleanup), SETUP)
    effects = bench.finish(bench.send(module, time_limit=600, headers={"wait": 0}))[1]
    task = uuid.uuid4().hex
    if is_real:
        bench.send(module, task_id=task, time_limit=1, headers={"wait": 60}, ignore_result=True)
    else:
        bench.request_fault(task, effects[1].site, "time_limit")
        bench.send(module, task_id=task, time_limit=600, headers={"wait": 0}, ignore_result=True)
    wait_until(lambda: bench.redis.exists(task), 30)
    wait_until(lambda: not psutil.pid_exists(int(bench.redis.hget(task, "pid"))), 30)

    assert bench.redis.hexists(task, "lock") is not is_released
