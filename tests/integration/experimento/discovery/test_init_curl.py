"""`init --curl` and then `check`, run from an application's folder."""

import os
import re
import shlex
import socket
import stat
import subprocess
import sys
import threading
import tomllib
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.request import Request, urlopen

import psutil
import pytest
import redis
from celery import Celery

from experimento.journal.worker_records import read_workers
from experimento.processes.pids import find_pids
from experimento.supervision import rollback
from experimento.system.reading import read_system
from tests.support import forks
from tests.support.accounted import ROOT
from tests.support.flawed import APP, flawed
from tests.support.portal import PASSWORD, Portal, serving
from tests.support.waiting import free_port, is_gone, wait_until

pytestmark = pytest.mark.extended
LOGIN = "curl URL/login -b visitor=v1 -d csrf_token=old --data-urlencode " + shlex.quote(f"password={PASSWORD}")
UPLOAD = "curl 'URL/?answer=ANSWER' -b 'sid=s1' -H 'Referer: URL/' -F csrf_token=old -F video=@clip.bin"


def experimento(folder, *words, stdin=""):
    done = forks.run(
        [sys.executable, "-m", "experimento", *words],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        input=stdin,
        stderr=subprocess.STDOUT,
    )
    return done.returncode, done.stdout


@contextmanager
def running(argv, port, **options):
    """Run a web server and yield its URL."""
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, **options) as server:
        try:
            wait_until(lambda: listens(port), 60)
            yield f"http://127.0.0.1:{port}"
        finally:
            server.kill()


def web(app, **variables):
    """Serve the portal in front of a deployment."""
    port = free_port()
    argv = [sys.executable, "-m", "tests.support.portal", str(port)]
    return running(argv, port, env=app.environment(**variables), cwd=app.folder)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def proxy(upstream):
    """Forward POST requests to a server from this process, and yield the URL."""

    class Forward(BaseHTTPRequestHandler):
        def do_POST(self):
            with urlopen(Request(upstream + self.path, b""), timeout=30) as answer:  # noqa: S310 - the test's server
                body = answer.read()
            self.send_response(answer.status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Forward) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@contextmanager
def busy(app, **variables):
    """Run a worker of a deployment, and publish twenty tasks a second to it."""
    app.start_worker(**variables)
    code = f"import time\nfrom {APP} import work\nwhile True:\n    work.delay()\n    time.sleep(0.05)"
    with subprocess.Popen([sys.executable, "-c", code], env=app.environment(**variables), cwd=app.folder) as publisher:
        try:
            wait_until(app.effects, 60)
            yield
        finally:
            publisher.kill()


def discover(app, url, *options):
    """Run `init` in a deployment's folder. Return its output, the file, and the PIDs of its workers and broker."""
    code, output = experimento(app.folder, "init", "--force", "--curl", f"curl '{url}' -X POST", *options)
    assert code == 0, output
    system = read_system(app.folder / "experiment.toml", {}.get)
    tables = (process for process in system.tables.process if process.name != "web")
    return output, system, [find_pids(process, system.folder)[0] for process in tables]


@pytest.mark.parametrize("has_worker", [False, True])
def test_journals_are_explained_only_beside_a_celery_worker(tmp_path, has_worker):
    port = free_port()
    (tmp_path / "celery").write_text("import http.server; http.server.test(http.server.SimpleHTTPRequestHandler, "
                                     f"port={port}, bind='127.0.0.1')")  # fmt: skip
    argv = [sys.executable, "celery", "worker" if has_worker else "other"]
    with running(argv, port, cwd=tmp_path, stderr=subprocess.DEVNULL) as url:
        code, output = experimento(tmp_path, "init", "--curl", f"curl {url}/")

    assert code == 0, output
    assert ("CELERY_LOADER" in output, "--task" in output, "diario" in output) == (has_worker,) * 3
    assert ("docs/es/accounting.md" in output) != has_worker


def test_without_journals_it_prints_how_to_enable_them_and_overwrites_nothing(tmp_path):
    port, log = free_port(), tmp_path / "requests.log"
    argv = [sys.executable, "-m", "http.server", "--bind", "127.0.0.1", str(port)]
    with log.open("w") as file, running(argv, port, cwd=tmp_path, stderr=file) as url:
        code, output = experimento(tmp_path, "init", "--curl", f"curl {url}/", "--journals", str(tmp_path))
        assert code == 0, output
        assert f"Se envía una vez: GET {url}/" in output
        assert "export CELERY_LOADER=celery_accounting.loader:Loader" in output
        assert "--task NOMBRE" in output
        text = (tmp_path / "experiment.toml").read_text()
        assert read_system(tmp_path / "experiment.toml", {}.get).tables.app is None
        assert experimento(tmp_path, "init", "--curl", f"curl {url}/")[0] == 64
    assert (log.read_text().count("GET"), (tmp_path / "experiment.toml").read_text()) == (1, text)


ACCEPTED = '''# Ticket 12
[[accept]]  # by hand
task = "shop.mail"
outcome = "effect_twice"
reason = """Two mails are
[better]
than none."""
'''


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-16", "\r\n")])
def test_force_keeps_the_accept_tables_with_their_comments(tmp_path, encoding, newline):
    file = tmp_path / "experiment.toml"
    old_text = f'name = "old"\n\n{ACCEPTED}\n# Old\n[put]\ntask = "old"\n\n{ACCEPTED.replace("mail", "sms")}'
    file.write_text(old_text, encoding, newline=newline)
    port = free_port()
    with running([sys.executable, "-m", "http.server", "--bind", "127.0.0.1", str(port)], port, cwd=tmp_path) as url:
        for _repeat in range(2):
            code, output = experimento(tmp_path, "init", "--force", "--curl", f"curl {url}/")
            assert (code, "Se conservaron 2 tablas" in output) == (0, True), output
    assert file.read_text().endswith(f"\n\n{ACCEPTED}\n{ACCEPTED.replace('mail', 'sms')}")
    assert read_system(file, {}.get).tables.put.task != "old"


def test_a_wrong_password_writes_no_file(tmp_path):
    (tmp_path / "clip.bin").write_bytes(b"\0")
    with serving(Portal()) as portal:
        portal.password += "!"
        code, output = experimento(tmp_path, "init", "--curl", f"{LOGIN}\n{UPLOAD}".replace("URL", portal.url))
    assert code == 64
    assert "revise su usuario y su contraseña" in output
    assert [path.name for path in tmp_path.iterdir()] == ["clip.bin"]


@pytest.mark.smoke
def test_a_login_and_an_upload_pass_check_with_or_without_an_id(tmp_path):
    (tmp_path / "clip.bin").write_bytes(b"\0\xff")
    with flawed(tmp_path) as app, web(app, CELERY_ACCOUNTING_DIR=str(tmp_path / "web")) as url:
        app.start_worker()
        for answer, place in (("redirect", "header"), ("login", "task")):
            pasted = f"{LOGIN} ;\n{UPLOAD}".replace("URL", url).replace("ANSWER", answer)
            before = app.effects().total()
            code, output = experimento(tmp_path, "init", "--curl", "-", "--force", stdin=pasted)
            assert (code, "! " in output, app.effects().total() - before) == (0, False, 1), output
            tables = tomllib.loads(text := (tmp_path / "experiment.toml").read_text())
            assert place in tables["request"]["id"]
            assert sorted(tables["app"]["journals"]) == ["journal", "web"]
            assert tables["app"]["broker"] == f"${{APP_BROKER_URL:-{app.url}}}"
            assert tables["witness"] == [{"result_backend": app.url}]
            assert tables["hop"] == [{"task": "part"}, {"task": "work"}]
            assert "p&ss" not in text + output
            assert stat.S_IMODE((tmp_path / "experiment.env").stat().st_mode) == 0o600
            code, output = experimento(tmp_path, "check", "experiment.toml", "--wait", "2min")
            assert code == 0, output


def test_the_written_process_finds_and_restarts_only_this_worker(tmp_path):
    with flawed(tmp_path / "other") as other, flawed(tmp_path / "own", task_ignore_result=True) as app:
        app.client.config_set("requirepass", "hidden")
        app.url = app.backend = app.url.replace("//", "//:hidden@")
        twin, worker = other.start_worker(), app.start_worker(API_KEY="it's hidden")  # with the same command line
        with web(app) as url:
            code, output = experimento(app.folder, "init", "--curl", f"curl {url}/open -X POST")
            assert code == 0, output
            assert "hidden" not in (app.folder / "experiment.toml").read_text() + output
            system = read_system(app.folder / "experiment.toml", {}.get)
            process, broker, _web = system.tables.process
            assert find_pids(broker, system.folder) == [app.client.info()["process_id"]]
            assert (system.broker.url, system.tables.witness) == (app.url, ())
            assert find_pids(process, system.folder)[0] == worker.pid
            app.kill(worker)
            rollback.keep(tmp_path / "var", "kill", [rollback.start(process.start, system.folder)])
            rollback.replay(tmp_path / "var", "kill")
            try:
                (again,) = wait_until(lambda: [one for one in read_workers([app.journal]) if one.is_alive], 60)
                assert find_pids(process, system.folder)[0] == again.pid != twin.pid
                assert psutil.Process(again.pid).environ()["API_KEY"] == "it's hidden"
                code, output = experimento(app.folder, "check", "experiment.toml", "--wait", "2min")
                assert code == 0, output
            finally:
                for pid in find_pids(process, system.folder):
                    with suppress(psutil.NoSuchProcess):
                        psutil.Process(pid).kill()
                    wait_until(lambda pid=pid: is_gone(pid), 30)


@pytest.mark.parametrize("is_nested", [False, True])  # whether its journal is inside the application's
def test_a_busy_application_in_a_subfolder_is_never_adopted(is_nested, tmp_path):
    with flawed(tmp_path) as app, flawed(tmp_path / "other") as other:
        other.journal = app.journal / "other" if is_nested else other.journal
        worker = app.start_worker()
        own = (app.url, (app.journal,), [worker.pid, app.client.info()["process_id"]])
        with busy(other, CELERY_ACCOUNTING_DIR=str(other.journal)), web(app) as url, proxy(url) as front:
            for target, options in (
                (f"{url}/open?answer=none", ()),  # by the server's publication
                (f"{front}/open", ()),  # by the id
                (f"{front}/open?answer=none", ("--journals", "journal")),  # by the user's word
            ):
                output, system, pids = discover(app, target, *options)
                assert (system.broker.url, system.journals, pids) == own, output
                assert ("Otra aplicación escribe su diario en journal/other" in output) is is_nested
                assert "también se publicó" not in output
            output, system, pids = discover(app, f"{front}/open?answer=none")
            assert (system.tables.app, pids, "no se sabe si por esta petición" in output) == (None, [], True), output
            with serving(Portal()) as idle:  # it publishes nothing
                output, system, pids = discover(app, f"{idle.url}/open")
            assert (system.tables.app, pids) == (None, []), output


def test_behind_a_proxy_a_response_without_an_id_is_followed_in_this_directorys_journal(tmp_path):
    with flawed(tmp_path) as app, flawed(tmp_path / "other") as other, busy(other):
        app.journal = tmp_path / "celery-accounting"
        worker = app.start_worker(CELERY_ACCOUNTING_DIR=str(app.journal))
        with web(app, CELERY_ACCOUNTING_DIR=str(app.journal)) as url, proxy(url) as front:
            output, system, pids = discover(app, f"{front}/open?answer=none")
        assert (system.broker.url, system.journals, pids[0]) == (app.url, (app.journal,), worker.pid), output


def test_a_server_without_a_journal_is_followed_by_its_id_alone(tmp_path):
    with flawed(tmp_path) as app, flawed(tmp_path / "other") as other, busy(other):
        worker = app.start_worker()
        publisher = Celery(broker=app.url, set_as_current=False)
        with publisher, serving(Portal(lambda: publisher.send_task("work").id)) as portal:
            output, system, pids = discover(app, f"{portal.url}/open")
            assert (system.broker.url, system.journals, pids[0]) == (app.url, (app.journal,), worker.pid), output
            output, system, pids = discover(app, f"{portal.url}/open?answer=none")
            assert (system.tables.app, pids) == (None, []), output


def test_a_shared_broker_is_written_commented_out_with_the_reason(tmp_path):
    with flawed(tmp_path) as app, web(app) as url:
        worker = app.start_worker()
        with redis.Redis.from_url(app.url.removesuffix("/0") + "/3") as client:
            client.set("cart", "1")
            output, system, pids = discover(app, f"{url}/open")
            assert (pids, "bases de datos (3)" in output) == ([worker.pid], True), output
            client.flushdb()
        with flawed(tmp_path / "other", app.url, broker_transport_options={"global_keyprefix": "other"}) as other:
            stranger = other.start_worker()
            output, system, pids = discover(app, f"{url}/open")
        assert (pids, system.journals) == ([worker.pid], (app.journal,)), output
        text = system.file.read_text()
        assert f"otros procesos (PID {stranger.pid}" in output
        start, end = text.index("# [[process]]"), text.index("[load]")
        system.file.write_text(text[:start] + re.sub(r"(?m)^# (?=\[\[|\w+ = )", "", text[start:end]) + text[end:])
        broker = read_system(system.file, {}.get).tables.process[1]
        assert find_pids(broker, system.folder) == [app.client.info()["process_id"]]


def test_the_workers_and_journals_of_all_independent_tasks_are_listed(tmp_path):
    with flawed(tmp_path) as app, web(app, ALSO_TO="mail") as url:
        first, own_journal = app.start_worker(), app.journal
        app.journal = tmp_path / "mail"
        second = app.start_worker("-Q", "mail", CELERY_ACCOUNTING_DIR=str(app.journal))
        for answer in ("json", "none"):
            output, system, pids = discover(app, f"{url}/open?answer={answer}")
            assert pids == [first.pid, second.pid, app.client.info()["process_id"]], output
            assert system.journals == (own_journal, app.journal)
            assert [(hop.task, hop.times) for hop in system.tables.hop] == [("part", 1), ("work", 1)]
            assert "sigue y hace caer todas las tareas; «load» solo sigue la primera" in output
            assert "pero no el cuerpo de la respuesta" in output


def test_standard_input_has_a_size_limit(tmp_path):
    code, output = experimento(tmp_path, "init", "--curl", "-", stdin="curl\n" * 1_000_000)
    assert (code, "--curl -: supera el límite de 4 MiB" in output) == (64, True), output
