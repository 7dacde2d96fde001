"""Real publishers record their settings and their failed publications, and `diagnose` judges each process."""

import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

import pytest

from celery_proof.diagnosis.inspection import inspect_deployment, read_current_workers
from celery_proof.diagnosis.report.risk_text import explain_risk
from experimento.journal.worker_records import read_publishers, read_workers
from experimento.system.reading import read_system
from tests.support import accounted, forks
from tests.support.pasting import FLASK_FACTORY, MAKE_CELERY, paste, write_files
from tests.support.rabbitmq import virtual_host
from tests.support.waiting import free_port, wait_until

pytestmark = pytest.mark.extended
LOADER = {"CELERY_LOADER": "celery_accounting.loader:Loader", "PYTHONDONTWRITEBYTECODE": "1"}
WSGI = "from shop import create_app\napp = create_app()\n"
SERVERS = {
    "thread per request": f"{WSGI}app.run('127.0.0.1', PORT)",
    "fork per request": f"{WSGI}app.run('127.0.0.1', PORT, threaded=False, processes=2)",
    "gevent": f"import gevent.monkey; gevent.monkey.patch_all()\n{WSGI}"
    "import gevent.pywsgi; gevent.pywsgi.WSGIServer(('127.0.0.1', PORT), app).serve_forever()",
    "asgi": f"{WSGI}import uvicorn; uvicorn.run(app, host='127.0.0.1', port=PORT, interface='wsgi')",
}
NO_RETRY = (
    "task_publish_retry=False, broker_transport_options={'max_retries': 0}, "
    "result_backend_transport_options={'retry_policy': {'max_retries': 0}}"
)
MEMORY = "from celery import Celery\napp = Celery('shop', broker='memory://ana:secret@localhost')\n"


@pytest.fixture
def dead_port():
    with socket.socket() as reserved:  # bound and not listening, so that it refuses connections
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def make_environment(folder):
    variables = accounted.environment(folder, **LOADER)
    return {name: value for name, value in variables.items() if not name.endswith("BROKER_URL")}


@contextmanager
def serve(folder, code):
    """Run a web server, yield a function that returns the status of one request, and kill the server."""
    port = free_port()
    (folder / "web.py").write_text(code.replace("PORT", str(port)))

    def request(path=""):
        try:
            with urlopen(f"http://127.0.0.1:{port}/{path}", timeout=30) as response:
                return response.status
        except HTTPError as error:
            with error:
                return error.code

    def answers():
        with suppress(URLError):
            return request("absent")

    with subprocess.Popen([sys.executable, "web.py"], env=make_environment(folder), cwd=folder) as server:
        try:
            wait_until(answers, 30)
            yield request
        finally:
            server.kill()


def list_events(folder):
    return [(event.kind, event.name, event.detail) for event in accounted.events(folder / "journal")]


@pytest.mark.parametrize("server", SERVERS)
def test_a_failed_publication_is_recorded_before_the_response(tmp_path, dead_port, server):
    config = f"broker_url='redis://127.0.0.1:{dead_port}', {NO_RETRY}"
    write_files(tmp_path, {"shop.py": FLASK_FACTORY.format(config=config)})
    with serve(tmp_path, SERVERS[server]) as request:
        for number in (1, 2):
            assert request() == 500
            assert list_events(tmp_path) == [("unsent", "work", "celery")] * number


@pytest.mark.parametrize(
    ("config", "call"),
    [
        ("broker_url=DEAD", "app.send_task('work', [7])"),  # this very call loads the journal
        ("broker_url=DEAD, task_protocol=1", "app.send_task('work', [7])"),
        ("broker_url=DEAD", "group(app.signature('work', [7]), app.signature('work', [8])).delay()"),
        # The result backend fails first, before Celery sends any signal.
        ("broker_url=DEAD, result_backend=DEAD", "app.send_task('work', [7])"),
        ("broker_url=DEAD, result_backend=DEAD", "(app.signature('work', [7]) | app.signature('next')).delay()"),
        ("broker_url='memory://'", "app.send_task('work', [7, object()])"),
    ],
)
def test_any_failure_is_recorded_once_and_raises_what_it_would_have(tmp_path, dead_port, config, call):
    code = f"""
import os, traceback
from celery import Celery, group
DEAD = "redis://127.0.0.1:{dead_port}"
app = Celery()
app.conf.update({config}, {NO_RETRY})
try:
    {call}
except Exception as exc:
    print(type(exc), [frame.name for frame in traceback.extract_tb(exc.__traceback__)], flush=True)
os._exit(0)
"""
    watched = make_environment(tmp_path) | {"CELERY_ACCOUNTING_ID": "0"}
    errors = [
        forks.run([sys.executable, "-c", code], env=environment, cwd=tmp_path, check=True).stdout
        for environment in (watched, watched | {"CELERY_LOADER": ""})
    ]
    assert errors[0] == errors[1] != ""
    assert list_events(tmp_path) == [("unsent", "work", "celery")]
    assert accounted.events(tmp_path / "journal")[0].request == "7"


def test_many_short_lived_publishers_leave_one_record_without_credentials(tmp_path):
    code = f"""{MEMORY}import os
app.send_task("first")
for number in range(8):
    if not (pid := os.fork()):
        Celery("child", broker="memory://").send_task("work", serializer="pickle")
        os._exit(0)
    os.waitpid(pid, 0)
0"""
    accounted.produce(code, make_environment(tmp_path), tmp_path)
    parent, child = read_publishers([tmp_path])
    assert (parent.main, parent.serializers, parent.is_alive) == ("shop", {"first": "json"}, False)
    assert (child.main, child.serializers, child.is_alive) == ("child", {"work": "pickle"}, False)
    assert not any("secret" in path.read_text() for path in (tmp_path / "journal").iterdir())


def test_the_record_is_not_rewritten_for_each_publication(tmp_path):
    code = f"""{MEMORY}import sys
writes = []
sys.addaudithook(lambda event, values: event == "os.rename" and writes.append(values))
for number in range(200):
    app.send_task("work")
len(writes)"""
    assert accounted.produce(code, make_environment(tmp_path), tmp_path) == 1


def test_a_risk_stays_until_the_web_process_has_the_setting_too(tmp_path):
    def diagnose():
        system = read_system(tmp_path / "experiment.toml", {}.get)
        report, _deployment = inspect_deployment(system, read_current_workers(system))
        return report, [risk for risk in report.risks if not risk.is_tradeoff]

    @contextmanager
    def start_worker():
        known = len(read_workers([tmp_path]))
        options = ("-P", "solo", "--without-mingle", "--without-gossip")
        with accounted.worker("make_celery", make_environment(tmp_path), *options, output=tmp_path / "log"):
            wait_until(lambda: len(read_workers([tmp_path])) > known, 60)
            yield

    with virtual_host() as url, ExitStack() as web:
        experiment = f'name = "shop"\n[put]\ntask = "work"\n[app]\nbroker = "{url}"\njournals = "journal"'
        factory = FLASK_FACTORY.format(config=f"broker_url='{url}'")
        write_files(tmp_path, {"shop.py": factory, "make_celery.py": MAKE_CELERY, "experiment.toml": experiment})
        request = web.enter_context(serve(tmp_path, SERVERS["thread per request"]))
        with start_worker():
            assert "no_publishers" in [fact.code for fact in diagnose()[0].unexamined]
            assert request() == 200
            report, risks = diagnose()
            assert [risk.fact.code for risk in risks].count("unconfirmed") == 1
            (snippet,) = report.patch.snippets
        paste(tmp_path, snippet)
        with start_worker():
            report, (risk,) = diagnose()
            assert (len(report.patch.snippets), report.patch.notes) == (1, ())
            assert "`web.py`" in explain_risk(risk)
            assert "confirm_publish" in explain_risk(risk)
            web.close()
            assert "ended_publishers" in [fact.code for fact in diagnose()[0].unexamined]
            assert web.enter_context(serve(tmp_path, SERVERS["thread per request"]))() == 200
            report, risks = diagnose()
            assert (risks, report.notes) == ([], ())
            assert [publisher.confirm_publish for publisher in read_publishers([tmp_path])] == [True]
