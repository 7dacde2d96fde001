"""Effects in each kind of process: the opt-in, the early and the late installation, the pools, and the pause."""

import json
import subprocess
import sys
from contextlib import suppress

import pytest
import requests

from celery_accounting import pause
from celery_accounting.effects.recorder import MAX_SIZE
from tests.support import accounted
from tests.support.effects_bench import START, open_bench, summarise
from tests.support.packaging import UV, run, share_celery
from tests.support.waiting import free_port, wait_until

pytestmark = pytest.mark.extended
SETUP = """
import os, smtplib, socket, sqlite3, sys, threading, time, urllib.request
def mail(subject):
    with smtplib.SMTP(*SMTP) as client: client.sendmail("a@example.com", "b@example.com", f"Subject: {subject}\\n\\n")
"""
EVERYTHING = """
import redis
from tests.support.effects_app import follow
with sqlite3.connect(f"{os.urandom(4).hex()}.db") as db:
    db.execute("CREATE TABLE IF NOT EXISTS t (a)").execute("INSERT INTO t VALUES (1)")
mail("one")
urllib.request.urlopen(URL, b"x").close()
redis.Redis.from_url(REDIS).pipeline().incr("a").execute()
thread = threading.Thread(target=lambda: open("a.txt", "a").close())
thread.start(), thread.join()
follow.delay()
with socket.create_connection(HTTP) as raw: raw.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
"""
ALL_KINDS = "sql add, mail add, http add, redis add, file add, publish add, connection unsure"
POOLS = ["prefork", "threads", "gevent"]


@pytest.fixture
def bench(tmp_path):
    with open_bench(tmp_path) as bench:
        yield bench


def check_pool(bench, pool, python=sys.executable):
    bench.start_worker("-P", pool, "-c", "2", python=python, is_cold=True)
    module = bench.write(EVERYTHING, SETUP)
    tasks = [bench.send(module) for _task in range(3)]
    runs = [bench.finish(sent)[1] for sent in tasks]
    assert [summarise(effects) for effects in runs] == [ALL_KINDS] * 3
    assert len({tuple(effect.site for effect in effects) for effects in runs}) == 1
    assert (len(bench.mails), bench.redis.get("a")) == (3, b"3")
    started = {event.task: event.process for event in accounted.events(bench.journal) if event.kind == "started"}
    assert all(one.process == started[one.task] for one in bench.read())
    (record,) = bench.journal.glob("*.worker.json")
    assert json.loads(record.read_text())["records_effects"]
    output = (bench.folder / "output").read_text()
    assert not [word for word in ("Traceback", "MonkeyPatchWarning", "not greened") if word in output], output


@pytest.mark.parametrize("pool", POOLS)
def test_each_pool_gives_concurrent_tasks_their_own_effects(bench, pool):
    check_pool(bench, pool)


@pytest.fixture(scope="module")
def old_python():
    return share_celery("5.2")


@pytest.mark.parametrize("pool", [*POOLS, "eventlet"])
def test_the_oldest_python_and_celery_record_the_same(bench, old_python, pool):
    check_pool(bench, pool, old_python)


def test_a_file_that_a_concurrent_task_opens_and_closes_is_only_its_effect(bench):
    bench.start_worker("-P", "threads", "-c", "2")
    body = """
if not os.path.exists("a.txt"):
    with open("a.txt", "a") as file:
        both.wait(60)
        file.write("a")
else:
    both.wait(60)
both.wait(60)
"""
    module = bench.write(body, SETUP + "both = threading.Barrier(2)")
    writer = bench.send(module)
    wait_until((bench.folder / "a.txt").exists, 60)
    bystander = bench.send(module)
    assert [summarise(bench.finish(sent)[1]) for sent in (writer, bystander)] == ["file add", ""]


def test_a_file_that_the_workers_own_thread_opens_and_closes_is_no_effect_of_a_task(bench):
    """The first task ends, and the second starts, while the receiver for the third has its file open."""
    bench.start_worker("-P", "threads", "-c", "1")
    setup = """
from celery.signals import task_received
is_open, has_begun, is_closed = threading.Event(), threading.Event(), threading.Event()
received = []
@task_received.connect
def hold_file(**_):
    received.append(1)
    if len(received) == 2:
        with open("heartbeat", "w") as file:
            is_open.set(), has_begun.wait(60), file.write("alive")
        is_closed.set()
"""
    first = bench.write("open('ready', 'x').close(); is_open.wait(60)", SETUP + setup)
    bench.send(first)
    wait_until((bench.folder / "ready").exists, 60)
    second = bench.send(bench.write("shared.has_begun.set(); shared.is_closed.wait(60)", f"import {first} as shared"))
    bench.send(bench.write("pass"))
    assert bench.finish(second)[1] == []
    assert (bench.folder / "heartbeat").read_text() == "alive"


def test_the_handler_of_a_dead_pool_process_is_recorded_apart(bench):
    (bench.folder / "handled.py").write_text(
        "from celery.signals import task_failure\n"
        "from tests.support.effects_app import app\n"
        "@task_failure.connect\n"
        "def record(**_): open('failed.txt', 'a').close(); os.mkdir('handled')\n"
        "import os\n"
    )
    bench.lease.write_text("secret")
    bench.start_worker("-c", "1", app="handled")
    sent = bench.send(bench.write("os.kill(os.getpid(), 9)", SETUP))
    wait_until((bench.folder / "handled").exists, 60)
    assert [record.run for record in bench.read() if record.task == sent.id and record.has_ended] == ["worker_lost"]


def test_a_thread_of_no_task_is_unseen_in_each_task_that_it_may_serve(bench):
    bench.start_worker("-P", "threads", "-c", "2")
    body = "both.wait(20); jobs.put(1); jobs.join(); both.wait(20)"
    setup = """
import _thread, queue
both, jobs = threading.Barrier(2), queue.Queue()
def serve():
    while jobs.get(): mail("one"); jobs.task_done()
_thread.start_new_thread(serve, ())
"""
    module = bench.write(body, SETUP + setup)
    for sent in [bench.send(module), bench.send(module)]:
        assert {(effect.kind, effect.target) for effect in bench.finish(sent)[1]} == {("driver", "threading")}


def test_a_web_process_is_recorded_before_it_loads_celery_and_under_the_journals_name(bench):
    operations = bench.run_web(EVERYTHING, SETUP)
    assert summarise(effect for one in operations for effect in one.effects) == ALL_KINDS
    (published,) = accounted.events(bench.journal)
    assert {(one.process, one.task) for one in operations} == {(published.process, "")}


def test_starting_imports_nothing_that_gevent_patches_and_creates_no_folder(bench):
    body = """
    assert "celery_accounting.effects.hooks" in sys.modules
    assert not {"celery", "socket", "ssl", "threading", "logging", "select", "subprocess"} & set(sys.modules)
    open("a.txt", "w").close()
    """
    assert bench.run_web(body, "import sys", CELERY_ACCOUNTING_DIR="missing") == []
    assert not (bench.folder / "missing").exists()


@pytest.mark.parametrize("variables", [{"CELERY_ACCOUNTING_PAUSES": ""}, {"CELERY_ACCOUNTING_EFFECTS": "0"}])
def test_without_the_opt_in_nothing_of_effects_is_imported(bench, variables):
    body = f"{EVERYTHING}\nassert not [name for name in sys.modules if name.startswith('celery_accounting.effects')]"
    assert bench.run_web(body, SETUP, **variables) == []
    assert len(accounted.events(bench.journal)) == 1


def test_starting_is_silent_without_the_package(tmp_path):
    argv = [sys.executable, "-S", "-I", "-c", START]
    done = subprocess.run(argv, env={"CELERY_ACCOUNTING_PAUSES": "1"}, cwd=tmp_path, capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


LATE = """
import celery_accounting
from sqlalchemy import create_engine, text
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "a.db"}})
from django.db import connection, transaction
connection.cursor().execute("CREATE TABLE t (a)")
engine = create_engine("sqlite:///a.db")
engine.connect().close()
os.environ["CELERY_ACCOUNTING_EFFECTS"] = "1"
"""


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("install()\nwith transaction.atomic(): connection.cursor().execute('INSERT INTO t VALUES (1)')", "sql add"),
        ("install()\nwith engine.begin() as one: one.execute(text('INSERT INTO t VALUES (1)'))", "sql add"),
        ("own = sqlite3.connect('a.db'); install(); mail('a')", "driver unsure, mail add"),
        ("own = socket.create_connection(HTTP); install(); own.send(b'GET')", "connection unsure"),
        ("from tests.support.effects_app import app; app.send_task('follow')", "driver unsure, publish add"),
    ],
)
def test_a_late_installation_covers_what_is_open_or_names_it(bench, body, expected):
    setup = f"{SETUP}{LATE}install = celery_accounting.install"
    operations = bench.run_web(body, setup, CELERY_ACCOUNTING_EFFECTS="0")
    assert summarise(effect for one in operations for effect in one.effects) == expected


def test_outside_a_proof_there_are_no_digests_and_a_full_file_begins_again(bench):
    (with_lease,) = bench.run_web("mail('a')", SETUP)
    (path,) = bench.journal.glob("*.effects.jsonl")
    path.write_bytes(path.read_bytes() * (MAX_SIZE // path.stat().st_size + 1))
    assert bench.start_web("mail('a')", SETUP).wait(60) == 0
    assert path.stat().st_size > MAX_SIZE
    bench.lease.unlink()
    (without_lease,) = bench.run_web("mail('a')", SETUP)
    assert (bool(with_lease.effects[0].item), without_lease.effects[0].item, len(bench.read())) == (True, "", 2)


def request_pause(bench, task, site, occurrence):
    request = {"task": task, "site": site, "occurrence": occurrence, "token": "t"}
    pause.get_path(bench.journal, pause.EFFECT, "request").write_text(json.dumps(request))


def wait_for_pause(bench):
    status = pause.get_path(bench.journal, pause.EFFECT, "status")
    wait_until(status.exists, 30)
    return json.loads(status.read_text())


def test_a_task_pauses_before_the_requested_occurrence_and_goes_on_when_released(bench):
    bench.start_worker("-P", "solo")
    module = bench.write("for subject in 'abc': mail(subject)", SETUP)
    site = bench.finish(bench.send(module))[1][0].site
    bench.mails.clear()
    request_pause(bench, "chosen", site, 3)
    bench.finish(bench.send(module))  # another task passes
    sent = bench.client.send_task("execute", [module], task_id="chosen")
    status = wait_for_pause(bench)
    assert (status["task"], status["is_paused"], "".join(bench.mails)) == ("chosen", True, "abcab")
    assert [one.has_ended for one in bench.read() if one.task == "chosen" and not one.is_read] == [False, True] * 2
    pause.get_path(bench.journal, pause.EFFECT, "claim").unlink()
    assert (len(bench.finish(sent)[1]), "".join(bench.mails)) == (3, "abcabc")


def test_a_web_process_without_celery_pauses_before_its_commit(bench):
    body = """
    with sqlite3.connect("a.db") as db:
        db.execute("CREATE TABLE IF NOT EXISTS t (a)").execute("INSERT INTO t VALUES (1)")
    assert "celery" not in sys.modules
    """
    module = bench.write(body, SETUP)
    argv = [sys.executable, "-c", f"import {module}; {module}.run()"]
    assert bench.start(argv).wait(60) == 0
    request_pause(bench, "", bench.read()[0].effects[0].site, 1)
    process = bench.start(argv)
    assert wait_for_pause(bench)["process"].startswith(f"{process.pid}.")
    process.kill()
    process.wait()
    count = "import sqlite3; print(*sqlite3.connect('a.db').execute('SELECT count(*) FROM t').fetchone())"
    assert (run(sys.executable, "-c", count, cwd=bench.folder), len(bench.read())) == ("1\n", 2)


def test_the_wheel_records_an_installed_application_from_its_start(bench, old_python):
    packages = bench.folder / "site-packages"
    run(UV, "pip", "install", "--python", old_python, "--target", packages, accounted.ROOT / "celery_accounting")
    for package, source in {
        "library": "def save(): open('a.txt', 'w').close()",
        "shop": "import celery, library\napp = celery.Celery()\ndef view(): library.save()",
    }.items():
        (packages / package).mkdir()
        (packages / package / "__init__.py").write_text(source)
    code = f"import site; site.addsitedir({str(packages)!r}); import shop; shop.view()"
    assert bench.start([old_python, "-I", "-c", code]).wait(60) == 0
    assert bench.read()[-1].effects[0].stack == ("shop/__init__.py:3", "<string>:1")


VIEW = """
def order():
    logging.getLogger("shop").warning("an order")
    with sqlite3.connect("shop.db") as db:
        db.execute("CREATE TABLE IF NOT EXISTS t (a)").execute("INSERT INTO t VALUES (1)")
    from tests.support.effects_app import follow
    follow.delay()
    return "done"
import logging, sqlite3
"""
FLASK = "import flask\napp = flask.Flask(__name__)\napp.post('/')(order)"
FASTAPI = "import fastapi\napp = fastapi.FastAPI()\n@app.post('/')\nasync def view(): return order()"
DJANGO = """
SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "s", "shop", ["*"]
from django.http import HttpResponse
from django.urls import path
urlpatterns = [path("", lambda request: HttpResponse(order()))]
"""


@pytest.mark.parametrize(
    ("source", "command"),
    [
        (FLASK, "flask --app shop run --reload --port {}"),
        (FLASK, "granian --interface wsgi --port {} shop:app"),
        (FASTAPI, "uvicorn shop:app --workers 2 --port {}"),
        (DJANGO, "django runserver --noreload --settings shop 127.0.0.1:{}"),
    ],
    ids=["flask", "granian", "uvicorn", "django"],
)
def test_a_web_server_has_only_its_requests_effects_and_the_same_in_each(bench, source, command):
    def post():
        with suppress(requests.ConnectionError):
            return requests.post(f"http://127.0.0.1:{port}/", timeout=30).ok

    port = free_port()
    (bench.folder / "shop.py").write_text(VIEW + source)
    bench.start([sys.executable, "-m", *command.format(port).split()])
    wait_until(post, 60, step=0.2)
    assert post()
    effects = [effect for one in bench.read() if one.has_ended for effect in one.effects]
    assert summarise(effects) == "sql add, publish add, sql add, publish add"
    assert [effect.site for effect in effects[:2]] == [effect.site for effect in effects[2:]]
    assert [effect.where for effect in effects[:2]] == ["shop.py:5", "shop.py:7"]


def test_a_background_task_without_lines_of_its_own_has_the_line_that_added_it(bench):
    body = """
    tasks = fastapi.BackgroundTasks()
    tasks.add_task(follow.delay)
    asyncio.new_event_loop().run_until_complete(tasks())
    """
    (operation,) = bench.run_web(body, "import asyncio, fastapi\nfrom tests.support.effects_app import follow")
    assert operation.effects[0].where.endswith(".py:3")


def test_telemetry_that_a_request_exports_is_no_effect(bench):
    body = """
    import prometheus_client
    prometheus_client.pushadd_to_gateway(URL, "shop", prometheus_client.CollectorRegistry())
    from opentelemetry.sdk.trace import TracerProvider
    traced = TracerProvider().get_tracer("shop").start_as_current_span("mail")(mail)
    traced("in a span")
    """
    (operation,) = bench.run_web(body, SETUP)
    assert (summarise(operation.effects), len(bench.calls)) == ("mail add", 1)


def test_a_soft_time_limit_ends_a_pause(bench):
    bench.start_worker("-c", "1")
    module = bench.write("try: mail('a')\nexcept Exception as exc: return type(exc).__name__", SETUP)
    request_pause(bench, "chosen", bench.finish(bench.send(module))[1][0].site, 1)
    sent = bench.client.send_task("execute", [module], task_id="chosen", soft_time_limit=1)
    assert (bench.finish(sent), bench.mails) == (("SoftTimeLimitExceeded", []), ["a"])
