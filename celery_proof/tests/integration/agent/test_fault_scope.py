"""A fault hits only the proof's own task or web request, within its limits, and nobody waits for its retries."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
import requests

from celery_accounting import delays, faults, identity, pause
from celery_accounting.effects.injection import DESCENDANT
from celery_accounting.faults import MAX_HURRIED
from celery_accounting.ticks import TICK
from celery_proof.processes.agent_files import write_for_agent
from tests.support import accounted
from tests.support.effects_bench import open_bench
from tests.support.rabbitmq import virtual_host
from tests.support.waiting import free_port, wait_until

pytestmark = pytest.mark.extended
APP = "celery_proof.tests.support.retrying_app"
SLOW_SETUPS = ("solo redis", "threads redis", "gevent redis", "prefork rabbitmq", "threads rabbitmq")
SETUPS = ["prefork redis", *(pytest.param(setup, marks=pytest.mark.slow) for setup in SLOW_SETUPS)]


@pytest.fixture(scope="module", params=SETUPS)
def bench(request, tmp_path_factory):
    pool, broker = request.param.split()
    folder = tmp_path_factory.mktemp("scope")
    with ExitStack() as stack:
        url = stack.enter_context(virtual_host()) if broker == "rabbitmq" else None
        bench = stack.enter_context(open_bench(folder))
        if url:
            bench.variables["BROKER_URL"] = bench.client.conf.broker_url = url
        bench.pool = pool
        bench.start_worker(f"--pool={pool}", "--concurrency=2", "--queues=celery,other", app=APP)
        yield bench


@pytest.fixture
def task():
    return f"orders/{uuid.uuid4().hex}"  # an id need not be a valid file name


def send(bench, name, *arguments, path="/", **options):
    return bench.client.send_task(name, [bench.constants["URL"] + path, *arguments], **options)


def start(bench, name, *arguments, **options):
    """Send a task and return its id. An unread result would look for the stopped backend when it is collected."""
    return send(bench, name, *arguments, ignore_result=True, **options).id


def record_effect(bench, name, *arguments, **options):
    sent = send(bench, name, *arguments, **options)
    sent.get(60)
    bench.calls.clear()
    return bench.read_effects(sent.id)[0]


def list_kinds(bench):
    return [event.kind for event in bench.read_fault_log()]


def count_events(bench, task, kind):
    return sum(event.task == task and event.kind == kind for event in accounted.events(bench.journal))


@pytest.mark.parametrize(
    ("call", "delay"),
    [
        (["charge", "retry"], 3_000),
        (["charge", "eta"], pytest.approx(3_600, abs=120)),
        (["charge", "enqueue"], 600),  # with a new id
        (["backoff"], 300),
        (["locked"], 180),  # the first run releases its lock after it has published the retry
    ],
)
def test_a_retry_runs_at_once_and_passes(bench, task, call, delay):
    bench.request_fault(task, record_effect(bench, *call).site)
    send(bench, *call, task_id=task).get(60)
    wait_until(lambda: bench.calls, 60)
    assert list_kinds(bench) == ["injected", "hurried", "passed"]
    assert bench.read_fault_log()[1].seconds == delay


@pytest.mark.parametrize("way", ["retry", "enqueue"])
def test_a_permanent_fault_ends_after_so_many_runs(bench, task, way):
    bench.request_fault(task, record_effect(bench, "charge").site, is_permanent=True)
    start(bench, "charge", way, task_id=task)
    wait_until(lambda: bench.calls, 120)
    assert list_kinds(bench) == ["injected", "hurried"] * faults.MAX_ATTEMPTS + ["passed"]


def test_a_retry_expires_once_its_skipped_waits_add_up(bench, task):
    bench.request_fault(task, record_effect(bench, "charge").site, is_permanent=True)
    start(bench, "charge", task_id=task, expires=4_000)  # each retry waits 3,000 s
    wait_until(lambda: count_events(bench, task, "retried") == 2, 60)
    if bench.client.conf.broker_url.startswith("redis"):  # RabbitMQ may drop the message itself
        wait_until(lambda: count_events(bench, task, "revoked"), 60)
    assert list_kinds(bench) == ["injected", "hurried"] * 2


def test_only_one_early_run_is_hurried_of_a_task_that_usually_schedules_tomorrows(bench, task, request):
    bench.request_fault(task, record_effect(bench, "charge").site, is_permanent=True)
    successors = pause.get_path(bench.journal, faults.SUCCESSORS, "request")
    successors.write_text(json.dumps({"charge": 86_400}))
    request.addfinalizer(successors.unlink)
    start(bench, "charge", "enqueue", task_id=task)

    def list_early_events():
        return [event.kind for event in accounted.events(bench.journal) if event.parent == task]

    wait_until(lambda: "finished" in list_early_events(), 60)
    assert list_kinds(bench) == ["injected", "hurried", "injected"]


def test_a_permanent_fault_ends_for_good_after_so_many_attempts_in_a_run(bench, task):
    bench.request_fault(task, record_effect(bench, "loop", 1).site, occurrence=3, is_permanent=True)
    assert send(bench, "loop", 30, task_id=task).get(60) == list(range(3, 3 + faults.MAX_ATTEMPTS))
    assert send(bench, "loop", 2, parent_id=task).get(60) == []


def test_a_permanent_fault_hits_descendants_but_no_other_task(bench, task):
    bench.request_fault(task, record_effect(bench, "loop", 1).site, is_permanent=True)
    assert send(bench, "loop", 1, parent_id=task).get(60) == []  # the named operation has not failed yet
    assert len(send(bench, "loop", 20, task_id=task).get(60)) == 20
    assert send(bench, "loop", 1).get(60) == []
    assert len(send(bench, "loop", 20, parent_id=task).get(60)) == 20


def test_nothing_fails_once_the_lease_is_gone(bench, task):
    bench.request_fault(task, record_effect(bench, "loop", 1).site, is_permanent=True)
    salt = bench.lease.read_text()
    try:
        assert send(bench, "loop", 3, str(bench.lease), task_id=task).get(60) == [1]
    finally:
        bench.lease.write_text(salt)


@pytest.mark.parametrize("damage", ["{", "[]", {"occurrence": "1"}, {"fault": "fire"}, {"token": []}, {"more": 1}])
def test_a_damaged_request_does_nothing(bench, task, damage):
    effect = record_effect(bench, "loop", 1)
    bench.request_fault(task, effect.site)
    path = pause.get_path(bench.journal, faults.FAULT, "request")
    path.write_text(damage if isinstance(damage, str) else json.dumps(json.loads(path.read_text()) | damage))
    assert send(bench, "loop", 1, task_id=task).get(60) == []
    assert (bench.read_effects(task), list_kinds(bench)) == ([effect], [])


def test_reminders_and_the_retries_of_other_tasks_keep_their_delay(bench, task):
    bench.request_fault(task, "")
    bench.calls.clear()
    other = start(bench, "charge", path="/status/500")
    send(bench, "remind", task_id=task).get(60)
    wait_until(lambda: count_events(bench, other, "received") == 2, 60)
    assert (list_kinds(bench), len(bench.calls)) == ([], 1)
    (path,) = bench.journal.glob(f"*{delays.SUFFIX}")
    (reminder,) = {event.task for event in accounted.events(bench.journal) if event.parent == task}
    assert delays.read_delays(path).keys() & {reminder, other} == {reminder}  # a proof waits for any retry


def test_a_task_that_polls_is_hurried_only_after_an_injected_error(bench, task):
    bench.request_fault(task, record_effect(bench, "charge").site, polling_tasks=["charge"])
    start(bench, "charge", path="/status/500", task_id=task)
    wait_until(lambda: count_events(bench, task, "retried") == 2, 60)
    assert list_kinds(bench) == ["injected", "hurried", "passed"]


@pytest.mark.parametrize(
    ("way", "statements"), [("inspect", ["return exc.code"]), ("raise", []), ("translate", []), ("retry", [])]
)
def test_only_a_handler_that_fails_by_accident_is_located(bench, task, way, statements):
    bench.request_fault(task, record_effect(bench, "handle").site)
    start(bench, "handle", way, task_id=task)
    wait_until(lambda: count_events(bench, task, "failed"), 60)
    source = (accounted.ROOT / "celery_proof/tests/support/retrying_app.py").read_text().splitlines()
    lines = [int(event.detail.rpartition(":")[2]) for event in bench.read_fault_log() if event.kind == "handler_failed"]
    assert [source[line - 1].partition("#")[0].strip() for line in lines] == statements


@pytest.mark.parametrize(
    ("name", "arguments", "statement"),
    [("handle", ["unsendable"], "self.retry(args=[object()], max_retries=1)"), ("retry_unsendable", [], "post(url)")],
)
def test_a_retry_that_cannot_be_published_is_located_with_its_error(bench, task, name, arguments, statement):
    bench.request_fault(task, record_effect(bench, name).site)
    start(bench, name, *arguments, task_id=task)
    wait_until(lambda: count_events(bench, task, "rejected"), 60)
    details = {event.kind: event.detail for event in bench.read_fault_log()}
    source = (accounted.ROOT / "celery_proof/tests/support/retrying_app.py").read_text().splitlines()
    assert details["raised"] == "kombu.exceptions.EncodeError"
    assert source[int(details["handler_failed"].rpartition(":")[2]) - 1].strip() == statement


@pytest.mark.parametrize("name", ["with_on_failure", "with_receiver"])
def test_a_callback_that_fails_is_located_with_its_own_error(bench, task, name):
    bench.request_fault(task, record_effect(bench, name).site)
    start(bench, name, task_id=task)
    wait_until(lambda: any(event.kind == "handler_failed" for event in bench.read_fault_log()), 60)
    details = {event.kind: event.detail for event in bench.read_fault_log()}
    source = (accounted.ROOT / "celery_proof/tests/support/retrying_app.py").read_text().splitlines()
    assert details["callback_raised"] == "ValueError"
    assert source[int(details["handler_failed"].rpartition(":")[2]) - 1].strip() == 'int("callback")'


def test_a_usual_effect_inside_an_except_block_is_no_failed_handler(bench, task):
    bench.request_fault(task, record_effect(bench, "fall_back").site)
    start(bench, "fall_back", task_id=task)
    wait_until(lambda: count_events(bench, task, "failed"), 60)
    assert list_kinds(bench) == ["injected", "raised"]


def test_an_endless_retry_is_hurried_only_so_often(bench, task):
    bench.request_fault(task, "")
    start(bench, "charge", path="/status/500", task_id=task)
    wait_until(lambda: count_events(bench, task, "retried") > MAX_HURRIED, 120)
    assert list_kinds(bench) == ["hurried"] * MAX_HURRIED
    assert {path.stat().st_mode & 0o777 for path in bench.journal.glob("pause-fault.[hl]*")} == {0o600}


@pytest.mark.parametrize("options", [{}, {"compression": "gzip", "retries": 2, "countdown": 0.01}])
def test_a_held_message_is_published_again_on_request(bench, task, options):
    bench.calls.clear()
    pause.get_path(bench.journal, pause.RESERVED, "request").write_text('{"name": "loop"}')
    successor = bench.client.signature("backoff", [bench.constants["URL"] + "/next"], immutable=True)
    start(bench, "loop", 1, task_id=task, queue="other", chain=[successor], **options)
    claim = pause.get_path(bench.journal, pause.RESERVED, "claim")
    wait_until(claim.exists, 60)
    claim.unlink()
    wait_until(lambda: len(bench.calls) == 2, 60)

    rerun = pause.get_path(bench.journal, faults.RERUN, "request")
    rerun.write_text(json.dumps({"task": task}))
    wait_until(lambda: len(bench.calls) == 4, 60)

    assert [path for _method, path in bench.calls] == ["/", "/next"] * 2
    assert not rerun.exists()
    last_details = {event.kind: event.detail for event in accounted.events(bench.journal) if event.task == task}
    assert (last_details["received"], last_details["started"]) == ("other", "attempt 1")
    assert all(effect.kind.is_seen for record in bench.read() for effect in record.effects)


@pytest.fixture
def held_call(bench, task):
    """Hold a run of `charge` as an overlap does, and return the options that send an equal task, which retries."""
    if bench.pool == "solo":
        pytest.skip("an overlap needs two slots")
    site = record_effect(bench, "charge").site
    bench.request_fault(task, "")
    hold = {"task": task, "site": site, "occurrence": 1, "token": task}
    pause.get_path(bench.journal, pause.EFFECT, "request").write_text(json.dumps(hold))
    start(bench, "charge", path="/status/500", task_id=task)
    claim = pause.get_path(bench.journal, pause.EFFECT, "claim")
    wait_until(claim.exists, 60)
    yield {"name": "charge", "path": "/status/500"}
    pause.get_path(bench.journal, faults.FAULT, "request").unlink()
    pause.get_path(bench.journal, faults.RIVALS, "request").unlink(missing_ok=True)
    claim.unlink()
    wait_until(lambda: count_events(bench, task, "retried"), 60)


def name_rivals(bench, ids):
    path = pause.get_path(bench.journal, faults.RIVALS, "request")
    write_for_agent(path, json.dumps({"ids": ids}), bench.lease)


def test_an_overlap_does_not_hurry_another_clients_equal_task(bench, held_call):
    name_rivals(bench, ["a tick"])
    other = start(bench, **held_call)
    wait_until(lambda: count_events(bench, other, "retried"), 60)
    assert list_kinds(bench) == []


def test_an_overlap_hurries_the_tick_that_a_worker_publishes(bench, held_call):
    tick = {"name": "charge", "id": uuid.uuid4().hex, "args": [bench.constants["URL"] + held_call["path"]]}
    write_for_agent(pause.get_path(bench.journal, TICK, "request"), json.dumps(tick), bench.lease)
    wait_until(lambda: count_events(bench, tick["id"], "retried"), 60)
    assert list_kinds(bench) == ["hurried"]  # the retry now waits for the held run


def test_publishing_a_tick_is_not_taken_for_its_retry(bench, held_call):
    """A retry waits for the suite to name its ticks, and the suite waits for the publication."""
    tick = {"name": "charge", "id": uuid.uuid4().hex, "args": [bench.constants["URL"] + held_call["path"]]}
    name_rivals(bench, [tick["id"]])
    write_for_agent(pause.get_path(bench.journal, TICK, "request"), json.dumps(tick), bench.lease)
    wait_until(lambda: count_events(bench, tick["id"], "retried"), 60)
    adopted_runs = list(bench.journal.glob(f"pause-fault.{DESCENDANT}-*"))
    assert len(adopted_runs) == 1


@pytest.mark.parametrize("options", [{"task_id": "tick"}, {"root_id": "tick"}, {"headers": {identity.HEADER: "tick"}}])
def test_an_overlap_hurries_a_tick_that_the_suite_names_after_its_start(bench, held_call, options):
    name_rivals(bench, None)
    bench.calls.clear()
    rival = start(bench, **held_call, **options)
    wait_until(lambda: bench.calls, 60)
    name_rivals(bench, ["tick"])
    wait_until(lambda: count_events(bench, rival, "retried"), 60)
    assert list_kinds(bench) == ["hurried"]


@pytest.mark.parametrize(
    ("name", "options", "enforcing_pools"),
    [
        ("backoff", {}, ()),
        ("backoff", {"soft_time_limit": 600}, ("prefork",)),
        ("backoff", {"time_limit": 600}, ("prefork", "gevent")),
        ("bounded", {}, ("prefork", "gevent")),
    ],
)
def test_an_enforced_limit_can_expire_and_only_a_soft_one_ends_a_hang(bench, name, options, enforcing_pools):
    effect = record_effect(bench, name, **options)
    is_enforced = bench.pool in enforcing_pools
    assert ("time_limit" in effect.extra_faults) is is_enforced
    assert effect.can_hang is not (is_enforced and "soft_time_limit" in options)


def test_the_workers_own_time_limit_ends_a_hang(tmp_path):
    with open_bench(tmp_path) as bench:
        bench.start_worker("--concurrency=1", "--soft-time-limit=600", app=APP)
        assert not record_effect(bench, "backoff").can_hang


WEB = """
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

pool = ThreadPoolExecutor(1)
meeting = threading.Barrier(2)

def post(name):
    try:
        urlopen(f"{URL}/{name}", b"").close()
    except OSError:
        pass

def work(way, name, defer):
    if name != "first":
        meeting.wait(60)
    if way == "view":
        post(name)
    elif way == "thread":
        threading.Thread(target=post, args=[name]).start()
    elif way == "pool":
        pool.submit(post, name)
    else:
        defer(lambda: post(name))
"""
FLASK = """
import flask
app = flask.Flask(__name__)

@app.route("/<way>/<name>")
def view(way, name):
    response = flask.Response()
    work(way, name, response.call_on_close)
    return response
"""
FASTAPI = """
import fastapi
app = fastapi.FastAPI()

@app.get("/{way}/{name}")
def view(way, name, tasks: fastapi.BackgroundTasks):
    work(way, name, tasks.add_task)
"""
DJANGO = """
from django import conf, db, http, urls
from django.core import asgi, wsgi
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}
conf.settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DATABASES={"default": database})

def view(request, way, name):
    work(way, name, db.transaction.on_commit)
    return http.HttpResponse()

urlpatterns = [urls.path("<way>/<name>", view)]
"""
SERVE_WSGI = "import werkzeug; werkzeug.run_simple('127.0.0.1', PORT, app, threaded=True)"
SERVE_ASGI = "import uvicorn; uvicorn.run(app, port=PORT)"
LOAD_LATE = "import os, celery_accounting; os.environ['CELERY_ACCOUNTING_PAUSES'] = '1'; celery_accounting.install()\n"
SERVERS = {
    "flask": (SERVE_WSGI, FLASK),
    "flask-late": (LOAD_LATE + SERVE_WSGI, FLASK),
    "fastapi": (SERVE_ASGI, FASTAPI),
    "django-wsgi": (SERVE_WSGI, DJANGO + "app = wsgi.get_wsgi_application()"),
    "django-asgi": (SERVE_ASGI, DJANGO + "app = asgi.get_asgi_application()"),
}


@pytest.fixture(scope="module", params=SERVERS)
def web(request, tmp_path_factory):
    body, application = SERVERS[request.param]
    with open_bench(tmp_path_factory.mktemp("web")) as bench:
        port = bench.constants["PORT"] = free_port()
        bench.url = f"http://127.0.0.1:{port}"
        bench.start_web(body, WEB + application, CELERY_ACCOUNTING_PAUSES="0" if LOAD_LATE in body else "1")

        def is_serving():
            with suppress(requests.ConnectionError):
                return requests.get(bench.url, timeout=60).status_code

        wait_until(is_serving, 60)
        yield bench


@pytest.mark.parametrize("way", ["view", "deferred", "thread", "pool"])
def test_a_web_fault_hits_only_the_request_with_its_token(web, way):
    def visit(name, token):
        requests.get(f"{web.url}/{way}/{name}", headers={faults.HEADER: token}, timeout=60).raise_for_status()

    def list_ends():
        return [record for record in web.read()[earlier_records:] if record.has_ended]

    earlier_records = len(web.read())
    visit("first", None)
    wait_until(list_ends, 60)
    token = web.request_fault("", list_ends()[0].effects[0].site, is_permanent=True)
    web.calls.clear()
    with ThreadPoolExecutor(2) as clients:
        list(clients.map(visit, ["marked", "beside"], [token, None]))
        list(clients.map(visit, ["wrong", "later"], ["other-token", None]))
    wait_until(lambda: len(list_ends()) == 5, 60)

    assert sorted(path for _method, path in web.calls) == ["/beside", "/later", "/wrong"]
    assert list_kinds(web) == ["marked", "injected"]
    assert [record.run for record in list_ends() if record.is_marked] == [token]
