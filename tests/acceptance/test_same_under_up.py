"""What works in the six terminals works under `up`: state in the API, periodic tasks, and a user's own queues."""

import itertools
import json
import re

import psutil
import pytest
import requests

from comun import store
from experimento.exits import Exit
from experimento.supervision.running import read_supervised
from tests.acceptance.test_durability import plain_redis  # noqa: F401
from tests.support.edited_project import copied
from tests.support.rabbitmq import virtual_host
from tests.support.waiting import wait_until

PLATFORM = "plataforma_de_mensajes/app.py"
RECEPTOR = "receptor_de_callcenter/app.py"
REPLAY = "python -m experimento dead-letters --resend --yes"
LOGIN = """
import os
from flask import session

app.secret_key = os.urandom(24)

@app.get("/login")
def login():
    session["user"] = "ana"
    return "in"

@app.get("/me")
def me():
    return session.get("user") or ("who?", 401)
"""
# Beat notes each tick as it sends it, and the worker as it runs it.
SCHEDULE = """
import os, time
from celery import signals

@celery.task(name="tick")
def tick():
    celery.store.incr("ran")

@signals.before_task_publish.connect(sender="tick", weak=False)
def note(**_):
    celery.store.rpush("sent", f"{os.getpid()} {time.time()}")

celery.conf.beat_schedule = {"tick": {"task": "tick", "schedule": 1.0}}
"""
NOTE = """
@celery.task(name="{name}", {options})
def {name}():
    celery.store.rpush("ran", f"{name} {{celery.main}}")
"""


@pytest.fixture
def project(tmp_path):
    with copied(tmp_path / "project") as project:
        yield project


def connect(project):
    return store.connect(read_supervised(project.folder / "var").store)


def count_api_processes(project):
    project.get("/status")
    return len(psutil.Process(project.processes()["api"].pid).children())


def wait_for_ticks(client, count):
    wanted = int(client.get("ran") or 0) + count
    wait_until(lambda: int(client.get("ran") or 0) >= wanted, 60)


def list_senders(client):
    """Return the PID of each beat in turn, and check that no tick came twice."""
    ticks = [entry.split() for entry in client.lrange("sent", 0, -1)]
    gaps = [float(later) - float(earlier) for (_, earlier), (_, later) in itertools.pairwise(ticks)]
    assert sum(gaps) > len(gaps) - 1, gaps  # on a busy machine ticks come late, but never more often
    return [int(pid) for pid, _ticks in itertools.groupby(pid for pid, _at in ticks)]


def test_an_edited_api_has_one_process_and_compare_counts_that_with_the_edit(project):
    load = "python -m experimento load --threads 2 --requests 5 --pause 10ms"
    project.up()
    assert count_api_processes(project) == 2
    assert "un solo proceso" not in project.output()
    project.run(load)

    project.append("monitor/app.py", LOGIN)
    assert project.run("python -m experimento restart api").returncode == Exit.MET
    project.wait_for("La API tiene un solo proceso")
    assert count_api_processes(project) == 1
    cookies = project.get("/login").cookies
    url = f"http://127.0.0.1:{project.port}/me"
    assert {requests.get(url, cookies=cookies, timeout=60).status_code for _ in range(40)} == {200}
    project.run(load)

    before, after = sorted(path for path in (project.folder / "runs").iterdir() if path.name[0].isdigit())
    made_with = [json.loads((run / "run.json").read_text())["made_with"] for run in (before, after)]
    assert [each["api_processes"] for each in made_with] == [2, 1]
    assert made_with[0]["settings"] == made_with[1]["settings"]
    compared = project.run(f"python -m experimento compare {before} {after} --changed code")
    assert "No se comparan" not in compared.stderr
    assert "el código de monitor/app.py; procesos de la API: 2 → 1." in (after / "compare.html").read_text()

    project.stop()
    project.up("env MONITOR_WORKERS=2 python -m experimento up")
    assert count_api_processes(project) == 2


def test_one_beat_follows_a_roles_schedule_through_reloads(project):
    project.up("python -m experimento up --reload --callcenter 4")
    assert count_api_processes(project) == 1
    assert not any(name.startswith("beat") for name in project.processes())
    original = project.read(RECEPTOR)
    client = connect(project)

    project.append(RECEPTOR, SCHEDULE)
    wait_for_ticks(client, 3)
    assert re.search(r"beat-callcenter +│ listo", project.run("python -m experimento status").stdout)
    project.append(RECEPTOR, "EDITED = True")
    project.wait_for("«beat-callcenter» vuelve a estar listo")
    wait_for_ticks(client, 3)
    psutil.Process(project.processes()["beat-callcenter"].pid).kill()
    project.wait_for("«beat-callcenter» vuelve a estar listo", times=2)
    wait_for_ticks(client, 2)
    assert len(list_senders(client)) == 3

    (project.folder / RECEPTOR).write_text(original)
    project.wait_for("ya no tiene tareas periódicas")
    wait_until(lambda: "beat-callcenter" not in project.processes(), 30)
    assert project.stop() == Exit.MET


def test_a_service_that_runs_beat_or_names_a_queue_keeps_it(project):
    project.append(PLATFORM, SCHEDULE + NOTE.format(name="mail", options='queue="emails"'))
    project.append("log_manager/app.py", "celery.add_periodic_task(60, celery.signature('greet', queue='platform'))")
    celery = "celery -A plataforma_de_mensajes.app.celery"
    project.append("services.toml", f'[services.clock]\ncommand = "{celery} beat"')
    project.append("services.toml", f'[services.mailer]\ncommand = "{celery} worker -Q emails --pool=solo"')
    project.up("python -m experimento up --services services.toml")
    assert [name for name in project.processes() if name.startswith("beat")] == ["beat-logs"]
    client = connect(project)
    wait_for_ticks(client, 3)
    assert list_senders(client) == [project.processes()["clock"].pid]
    beats = map(json.loads, client.hvals(store.WORKERS))
    assert [beat["pid"] for beat in beats if beat.get("user_queues")] == [project.processes()["mailer"].pid]


def test_a_part_runs_no_beat_and_gives_a_command_that_does(project, plain_redis):  # noqa: F811
    project.append(PLATFORM, SCHEDULE)
    project.env["BROKER_URL"] = plain_redis.url
    project.start("up", "python -m experimento up platform")
    project.wait_for("Listo en")
    assert list(project.processes()) == ["platform"]
    beat = project.start("beat", re.search(r"BROKER_URL: (.*)", project.output())[1])
    wait_for_ticks(plain_redis.client, 2)
    assert list_senders(plain_redis.client) == [beat.pid]


@pytest.mark.parametrize("broker", ["embedded", "rabbitmq"])
def test_declared_queues_are_consumed_and_any_other_is_named(project, broker, request):
    if broker == "rabbitmq":
        host = virtual_host()
        project.env["BROKER_URL"] = host.__enter__()
        request.addfinalizer(lambda: host.__exit__(None, None, None))
    tasks = {"mail": 'queue="emails"', "routed": "", "foreign": 'queue="logs"', "plain": ""}
    project.append(PLATFORM, "".join(NOTE.format(name=name, options=options) for name, options in tasks.items()))
    project.append(PLATFORM, '@celery.task(queue="emails")\ndef flaky():\n    open("mended"); mail()')
    project.append(PLATFORM, 'celery.conf.task_routes = {"rout*": "reports", "audit": "auditor"}')
    project.up()
    client = connect(project)
    calls = "mail.delay(); flaky.delay(); routed.delay(); [plain.apply_async(queue='sms') for _ in range(2)]"
    project.run(f'python -c "from plataforma_de_mensajes.app import *; {calls}"')
    wait_until(lambda: client.llen("ran") == 2, 30)
    assert sorted(client.lrange("ran", 0, -1)) == ["mail platform", "routed platform"]
    (platform,) = (beat for beat in map(json.loads, client.hvals(store.WORKERS)) if beat["role"] == "platform")
    assert (platform["queues"], sorted(platform["user_queues"])) == ({"platform": True}, ["emails", "reports"])

    project.append("mended", "")
    assert "1 de 1" in wait_until(lambda: client.llen(store.DEAD_LETTERS) and project.run(REPLAY).stdout, 30)
    assert wait_until(lambda: client.lindex("ran", 2), 30) == "mail platform"

    notice = "En la cola «sms» esperan 2 mensajes"
    project.wait_for(notice)
    assert notice in project.run("python -m experimento status").stdout
    project.append(PLATFORM, 'plain.queue = "sms"')
    project.run("python -m experimento restart platform")
    wait_until(lambda: client.llen("ran") == 5, 30)
    assert "En la cola" not in project.run("python -m experimento status").stdout
    assert project.output().count("En la cola") == 1
    assert project.stop() == Exit.MET


def test_two_roles_that_declare_one_queue_each_run_their_own_tasks(project):
    project.append(PLATFORM, NOTE.format(name="mail", options='queue="emails"'))
    project.append(RECEPTOR, NOTE.format(name="call", options='queue="emails"'))
    project.up()
    client = connect(project)
    send = "[celery.send_task(name, queue='emails') for name in ['mail'] * 10 + ['call'] * 10]"
    project.run(f'python -c "from monitor.app import celery; {send}"')
    wait_until(lambda: client.llen("ran") == 20, 60)
    assert sorted(client.lrange("ran", 0, -1)) == ["call callcenter"] * 10 + ["mail platform"] * 10
    assert not client.exists(store.DEAD_LETTERS)


def test_a_busy_worker_of_plain_celery_is_a_consumer(project):
    project.append("slow.py", "import time, celery as c\napp = c.Celery(task_acks_late=True)")
    project.append("slow.py", "@app.task(name='nap')\ndef nap(): time.sleep(600)")
    project.up()
    url = read_supervised(project.folder / "var").broker_url.replace("unix://", "redis+socket://")
    worker = project.start("slow", f"celery -b {url} -A slow worker -l info -P threads -c 1 -Q naps --without-mingle")
    project.wait_for(" ready.", "slow")
    project.run(
        "python -c \"from monitor.app import celery as c; [c.send_task('nap', queue='naps') for _ in range(20)]\""
    )
    assert "naps" not in project.run("python -m experimento status").stdout
    worker.kill()
    project.wait_for("En la cola «naps»")
