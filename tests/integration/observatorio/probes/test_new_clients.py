"""A server that turns new clients away, and goes on serving those that it has."""

import shutil
import subprocess
import time
from contextlib import ExitStack

import amqp
import pytest
import redis

from comun.causes import Cause, Code
from observatorio.probes import build_probe
from observatorio.probes.probe_queue import ProbeQueue
from observatorio.probes.redis import BURST
from observatorio.watch import target_table
from tests.support.rabbitmq import rabbitmq
from tests.support.servers import redis_server
from tests.support.waiting import free_port, missing, wait_until

pytestmark = pytest.mark.extended
REFUSALS = {  # the command that shuts new clients out, the one that undoes it, and the cause of each kind of target
    "full": ("CONFIG SET maxclients 1", "CONFIG SET maxclients 99", "refused:maxclients", "broker:refused maxclients"),
    "new password": (
        *("ACL SETUSER app resetpass >other", "ACL SETUSER app >secret"),
        *("status:Redis AuthenticationError", "broker:AuthenticationError"),
    ),
    "user disabled": (
        *("ACL SETUSER app off", "ACL SETUSER app on"),
        *("status:Redis AuthenticationError", "broker:AuthenticationError"),
    ),
    "listener closed": ("CONFIG SET port {other}", "CONFIG SET port {port}", "refused", "broker:refused"),
}


def is_admitted(url):
    """Ask redis-cli."""
    if not shutil.which("redis-cli"):
        missing("redis-cli is not installed (apt-get install redis-tools)")
    result = subprocess.run(["redis-cli", "-u", url, "PING"], capture_output=True, check=False)
    return result.stdout == b"PONG\n" and b"AUTH failed" not in result.stderr  # it goes on as the default user


@pytest.fixture
def server(tmp_path):
    """Yield the URL of a user of a Redis, and an administrator's connection."""
    with redis_server(tmp_path) as port, redis.Redis("127.0.0.1", port, single_connection_client=True) as admin:
        admin.execute_command("ACL SETUSER app on >secret ~* &* +@all")
        yield f"redis://app:secret@127.0.0.1:{port}/0", admin


def make_queue(url, at_once=1, **keys):
    target = target_table.build({"name": "cache", "url": url, **keys}, lambda _name: None, 20.0)
    return ProbeQueue(target, build_probe(target, target.probe), at_once=at_once)


def count_connections(admin):
    return admin.info("stats")["total_connections_received"]


@pytest.mark.parametrize("refusal", REFUSALS)
def test_a_redis_and_its_queue_are_down_while_redis_cli_is_turned_away(server, make_app, watch, refusal):
    url, admin = server
    ports = {"port": admin.config_get("port")["port"], "other": free_port()}
    shut, undo, *causes = REFUSALS[refusal]
    app = make_app(url)
    app.start_worker()
    queue = watch(app)
    queue.await_health()
    cache = make_queue(url)

    def check_both():
        (failure,) = cache.run_all(["an id"])
        return [cause and cause.packed for cause in (failure and failure.cause, queue.check())]

    assert check_both() == [None, None]
    admin.execute_command(shut.format(**ports))
    assert not is_admitted(url)
    wait_until(lambda: check_both() == causes, 10)
    assert [check_both() for _check in range(5)] == [causes] * 5

    admin.execute_command(undo.format(**ports))
    assert is_admitted(url)
    wait_until(lambda: check_both() == [None, None], 30)


def test_a_probe_of_redis_holds_no_connection_and_opens_few_under_load(server):
    url, admin = server
    cache = make_queue(url, at_once=4)
    assert cache.run_all(["an id"]) == [None]
    wait_until(lambda: len(admin.client_list()) == 1, 10)

    before = count_connections(admin)
    assert not any(failure for _round in range(250) for failure in cache.run_all(["an id"] * 4))
    assert count_connections(admin) - before < 500

    admin.config_set("maxclients", 1)
    wait_until(lambda: all(cache.run_all(["an id"] * 4)), 10)


def test_a_stall_of_redis_during_the_handshake_counts_as_latency(server):
    url, admin = server
    cache = make_queue(url, max_latency="1s")
    assert cache.run_all(["an id"]) == [None]
    wait_until(lambda: len(admin.client_list()) == 1, 10)
    time.sleep(BURST)  # the next check is no part of a burst
    admin.client_pause(3_000)
    (failure,) = cache.run_all(["an id"])
    assert failure.cause.code is Code.LATENCY


@pytest.mark.parametrize(
    ("setting", "detail"), [("maxmemory", "refused maxmemory"), ("min-replicas-to-write", "NOREPLICAS")]
)
def test_a_queue_is_down_while_redis_takes_no_message(server, make_app, watch, setting, detail):
    url, admin = server
    app = make_app(url)
    app.start_worker()
    queue = watch(app)
    queue.await_health()
    admin.config_set(setting, 1)
    assert [queue.check() for _check in range(5)] == [Cause(Code.BROKER, detail)] * 5
    admin.config_set(setting, 0)
    assert queue.check() is None


def test_a_queue_is_down_while_rabbitmq_turns_new_clients_away(tmp_path, make_app, watch):
    refusals = [
        (
            ["set_vhost_limits", '{"max-connections": 1}'],
            ["clear_vhost_limits"],
            "refused max-connections (vhost)",
        ),
        (
            ["set_user_limits", "guest", '{"max-connections": 1}'],
            ["clear_user_limits", "guest", "all"],
            "refused max-connections (user)",
        ),
        (
            ["set_user_limits", "guest", '{"max-channels": 1}'],
            ["clear_user_limits", "guest", "all"],
            "refused max-channels",
        ),
        (["change_password", "guest", "other"], ["change_password", "guest", "guest"], "AccessRefused"),
        (["suspend_listeners"], ["resume_listeners"], "refused"),
    ]
    with rabbitmq(tmp_path / "rabbit") as server, ExitStack() as stack:
        app = make_app(server.url)
        stack.callback(app.close)
        app.start_worker()
        queue = watch(app)
        for shut, undo, detail in refusals:
            queue.await_health()
            server.control(*shut)
            with pytest.raises((amqp.AMQPError, OSError)), amqp.Connection(server.url.split("@")[1][:-2]) as client:
                client.channel()
            assert [queue.check() for _check in range(3)] == [Cause(Code.BROKER, detail)] * 3
            server.control(*undo)
        queue.await_health()

        server.have_memory(0.00001)
        alarm = Cause(Code.BROKER, "refused vm_memory_high_watermark / disk_free_limit")
        assert [queue.check() for _check in range(5)] == [alarm] * 5
        queue.restart()
        assert queue.check() == alarm
        server.have_memory(0.6)
        wait_until(lambda: queue.check() is None, 90, step=0.3)
