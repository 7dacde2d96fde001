"""The whole suite on a Redis that is restricted as managed services are."""

import re
import sys

import pytest
import redis
import requests

from comun.installation import ROOT
from comun.store import requirements as store_requirements
from experimento.exits import Exit
from tests.support import forks
from tests.support.packaging import user_environment
from tests.support.servers import redis_server
from tests.support.waiting import wait_until

PAGE = (ROOT / "docs" / "operations.md").read_text()
DOCUMENTED = re.search(r"ACL SETUSER suite on >PASSWORD ([^`]+)", PAGE)[1].split()


@pytest.fixture
def admin(tmp_path):
    with redis_server(tmp_path) as port:
        yield redis.Redis(port=port, decode_responses=True)


def url_of_user(admin, *rules):
    admin.execute_command("ACL", "SETUSER", "suite", "on", ">secret", "resetchannels", *rules)
    return f"redis://suite:secret@127.0.0.1:{admin.get_connection_kwargs()['port']}/1"


def test_the_page_lists_the_commands_that_are_checked():
    checked = {call[0] for call in store_requirements.list_probe_commands(is_broker=True, replicas=1)}
    documented = {rule[1:].partition("|")[0].upper() for rule in DOCUMENTED if rule.startswith("+")}
    assert documented == checked | {"SELECT", "MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH"}


def test_the_documented_permissions_are_enough(admin, start_suite):
    suite = start_suite(BROKER_URL=url_of_user(admin, *DOCUMENTED))
    assert suite.run("restart", "platform").returncode == 0
    load = suite.run("load", "--threads", "10", "--requests", "20", "--pause", "0", "--require", "lost==0")
    assert load.returncode == Exit.MET, load.stdout + load.stderr
    for path in ("/health/ready", "/status?wait=30", "/api/state", "/api/history", "/metrics"):
        assert requests.get(suite.url + path, timeout=60).status_code == 200, path
    for command in ("verify", "dead-letters", "status", "receptor"):
        assert suite.run(command).returncode == 0, command
    assert suite.interrupt() == 0
    # redis-py introduces itself with CLIENT commands, and goes on when they are refused.
    assert [entry["object"] for entry in admin.acl_log(100) if not entry["object"].startswith("client")] == []


def test_up_refuses_a_user_without_channels(admin, launch_suite):
    suite = launch_suite(BROKER_URL=url_of_user(admin, "~*", "+@all"))
    assert suite.process.wait(120) == Exit.USAGE
    assert "no tiene acceso al canal /1.celery.pidbox" in suite.output()


def test_a_worker_of_the_six_terminals_stops_with_the_cause(admin):
    env = user_environment(BROKER_URL=url_of_user(admin, "~*", "&*", "+@all", "-info"))
    argv = [sys.executable, "-m", "celery", "-A", "plataforma_de_mensajes.app.celery", "worker", "-Q", "platform"]
    done = forks.run(argv, cwd=ROOT, env=env, timeout=300)
    assert done.returncode != 0
    assert "las órdenes INFO" in done.stdout + done.stderr
    assert "Traceback" not in done.stdout + done.stderr


def test_the_api_is_not_ready_in_cluster_mode(tmp_path):
    code = "from monitor.app import app; r = app.test_client().get('/health/ready'); print(r.status_code, r.json)"
    with redis_server(tmp_path, "--cluster-enabled", "yes") as port:
        server = redis.Redis(port=port)
        server.execute_command("CLUSTER", "ADDSLOTS", *range(16_384))
        wait_until(lambda: server.execute_command("CLUSTER INFO")["cluster_state"] == "ok", 20)
        env = user_environment(BROKER_URL=f"redis://127.0.0.1:{port}/0")
        answer = forks.run([sys.executable, "-c", code], cwd=ROOT, env=env, check=True).stdout
    assert answer.startswith("503 ")
    assert "modo clúster" in answer
