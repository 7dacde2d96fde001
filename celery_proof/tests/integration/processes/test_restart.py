"""A process comes back as it was, and one that could not come back is not ended."""

import json
import os
import shlex
import signal
import subprocess
import sys
import uuid
from contextlib import ExitStack

import psutil
import pytest
import redis

from celery_proof.processes.restarter import Restarter
from celery_proof.processes.start_output import StartOutput
from celery_proof.proof.under_load import LoadRunner, ProofStep, make_load
from celery_proof.tests.support.crashed import crashed_app
from comun.config.settings import Settings
from comun.errors import SuiteError
from experimento.causes.trials import Trial
from experimento.faults.actions import end, inject
from experimento.faults.target import list_faults
from experimento.processes.find import find_instances
from experimento.supervision import rollback
from experimento.supervision.broker import find_binary
from experimento.system.reading import read_system
from tests.support.waiting import wait_until


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    monkeypatch.setenv("EXPERIMENT", str(tmp_path / "experiment.toml"))
    with crashed_app(tmp_path) as deployment:
        yield deployment


def describe(app, name, start, url=""):
    text = f"name = 'shop'\n[app]\nbroker = '{url or app.redis}'\njournals = 'journal'\n[put]\ntask = 'single'\n"
    text += f"[[process]]\nname = '{name}'\npid_file = '{name}.pid'\nstart = {json.dumps(start)}\n"
    (app.folder / "experiment.toml").write_text(text)
    return read_system(app.folder / "experiment.toml", lambda _name: None)


def crash_by_fault(system):
    inject("broker-kill")
    end("broker-kill")


def crash_by_proof(system):
    restarter = Restarter(system, system.folder)
    restarter.kill(*find_instances(system, "broker"))
    restarter.start_broker()


def format_redis_start(app):
    port = app.redis.split(":")[2].partition("/")[0]
    return f"echo $$ > broker.pid; exec {shlex.quote(str(find_binary()))} --port {port} --bind 127.0.0.1 --save ''"


@pytest.mark.parametrize("fault", ["worker-kill", "worker-restart", "worker-deploy"])
def test_a_fault_restarts_a_process_with_its_own_environment(app, monkeypatch, fault):
    describe(app, "worker", "env | grep -e ^OWN= -e ^BROKER > draft; mv draft seen")
    monkeypatch.setenv("BROKER_URL", app.redis.replace("/0", "/5"))
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, env={"PATH": os.defpath, "OWN": "kept"}) as worker:
        (app.folder / "worker.pid").write_text(str(worker.pid))
        inject(fault)
        (record,) = app.folder.glob("var/**/undo-*.json")
        assert record.stat().st_mode & 0o077 == 0
        end(fault)
    wait_until((app.folder / "seen").exists, 20)
    assert ((app.folder / "seen").read_text(), record.exists()) == ("OWN=kept\n", False)


@pytest.mark.parametrize("fault", ["worker-kill", "worker-kill-busy", "worker-restart", "worker-deploy", None])
def test_a_process_whose_start_cannot_run_is_left_running(app, fault):
    system = describe(app, "worker", "exec venv/bin/celery worker")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        (app.folder / "worker.pid").write_text(str(worker.pid))
        with pytest.raises(SuiteError, match="«start» de «worker» no puede funcionar: «venv/bin/celery»"):
            inject(fault) if fault else Restarter(system, app.folder).stop(find_instances(system, "worker"))
        assert worker.communicate(b"alive") == (b"alive", None)
    assert not list(app.folder.glob("**/undo-*.json"))


@pytest.mark.parametrize("crash", [crash_by_fault, crash_by_proof])
@pytest.mark.parametrize("password", ["", "set-at-run-time"])
def test_redis_comes_back_with_what_config_set_changed_and_with_its_data(app, crash, password):
    app.start_redis("--pidfile", "redis.pid")
    url = app.redis.replace("//", f"//:{password}@") if password else app.redis
    system = describe(app, "broker", f"{format_redis_start(app)} >>redis.log 2>&1", url)
    changes = {
        "appendonly": "yes",
        "appendfsync": "always",
        "maxmemory-policy": "volatile-lru",
        "requirepass": password,
    }
    client = redis.Redis.from_url(app.redis, decode_responses=True)
    client.rpush("queue", "message")
    for name, value in changes.items():
        client.config_set(name, value)
    before, pid = client.config_get("*"), client.info()["process_id"]
    crash(system)
    client = redis.Redis.from_url(url, decode_responses=True)
    assert client.info()["process_id"] != pid
    assert (client.config_get("*"), client.lrange("queue", 0, -1)) == (before, ["message"])


@pytest.mark.parametrize(
    ("crash", "options"),
    [(crash_by_fault, ()), (crash_by_proof, ()), (crash_by_proof, ("--rename-command", "CONFIG", ""))],
)
def test_a_redis_behind_a_script_is_killed_only_if_that_gives_it_its_append_only_file(app, crash, options):
    app.start_redis("--appendonly", "yes", *options)
    system, client = describe(app, "broker", "exec sh redis.sh"), redis.Redis.from_url(app.redis)
    client.rpush("queue", "message")
    server = psutil.Process(client.info()["process_id"])
    (app.folder / "redis.sh").write_text(format_redis_start(app))
    with pytest.raises(SuiteError, match="volvería sin sus datos"):
        crash(system)
    assert client.info()["process_id"] == server.pid
    (app.folder / "redis.sh").write_text(f"{format_redis_start(app)} --appendonly yes")
    crash(system)
    client = redis.Redis.from_url(app.redis)
    assert (client.info()["process_id"] != server.pid, client.llen("queue")) == (True, 1)


def test_a_proof_under_load_kills_no_broker_if_several_match(app):
    marker = f"broker{uuid.uuid4().hex}"
    describe(app, "broker", "true")
    file = app.folder / "experiment.toml"
    file.write_text(file.read_text().replace("pid_file = 'broker.pid'", f"command = '{marker}'"))
    system = read_system(file, lambda _name: None)
    step = ProofStep(Trial.BROKER_KILL, list_faults(system)["broker-kill"])
    with ExitStack() as stack:
        command = [sys.executable, "-c", "import sys; sys.stdin.read()", marker]
        servers = [stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE)) for _server in range(2)]
        proof = LoadRunner(system, Settings(), app.folder, app.folder).run(step, make_load(1, 1, 1))
        assert "varios procesos coinciden" in proof.error
        assert [server.poll() for server in servers] == [None, None]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_an_undo_record_ends_a_process_that_was_never_signalled_and_starts_no_second_one(app, is_replaced):
    system = describe(app, "worker", "touch started")
    with ExitStack() as stack:
        worker = stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=app.folder))
        (app.folder / "worker.pid").write_text(str(worker.pid))
        with Restarter(system, app.folder).ending(*find_instances(system, "worker")):
            pass  # the proof is killed here
        if is_replaced:
            stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=app.folder))
        (message,) = rollback.replay(app.folder, f"worker-{worker.pid}-crash")
        assert (worker.wait(10), "Se ha deshecho" in message) == (-signal.SIGTERM, True)
    assert wait_until((app.folder / "started").exists, 10) if not is_replaced else not (app.folder / "started").exists()


def test_a_syntax_error_is_reported_with_its_line_and_without_a_log_that_lacks_it(tmp_path):
    (tmp_path / "worker.log").write_text("ready\n")
    (tmp_path / "shop.py").write_text("import os\ndef oops(:\n")
    output = StartOutput([tmp_path / "worker.log"])
    subprocess.run([sys.executable, "-c", "import shop"], cwd=tmp_path, stderr=output.stream, check=False)

    assert output.describe().endswith("shop.py:2).")


@pytest.mark.parametrize(
    ("redirection", "ending"), [("", "Boom.$"), (">>worker.log", "Boom. Su registro: .*worker.log")]
)
def test_a_start_that_fails_is_reported_with_its_error_and_its_log(app, redirection, ending):
    system = describe(app, "worker", f"sh -c 'echo Boom; exit 3' {redirection}")
    restarter = Restarter(system, app.folder)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as worker:
        (app.folder / "worker.pid").write_text(str(worker.pid))
        restarter.stop(find_instances(system, "worker"))
    with pytest.raises(SuiteError, match=f"código 3.*{ending}"):
        restarter.start_all()


def test_an_error_in_one_log_is_preferred_to_the_last_line_of_another(tmp_path):
    output = StartOutput([tmp_path / "web.log", tmp_path / "other.log"])
    (tmp_path / "web.log").write_text("Error: Already running on PID 7\n\n")
    (tmp_path / "other.log").write_text("WARNING unsupported selector\n")
    assert output.read_error() == "Error: Already running on PID 7"


def test_a_killed_service_leaves_no_zombie_for_its_successor_to_find(app):
    system = describe(app, "relay", "kill -0 $(cat last) && exit 1; echo $$ | tee last > relay.pid; exec sleep 60")
    restarter = Restarter(system, system.folder)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as first:
        (app.folder / "relay.pid").write_text(str(first.pid))
        restarter.kill(*find_instances(system, "relay"))

    for _restart in range(2):
        restarter.start_all()
        (successor,) = find_instances(system, "relay")
        assert successor.top == int((app.folder / "relay.pid").read_text())
        restarter.kill(successor)
