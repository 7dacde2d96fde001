"""`init --curl` and then `check`, run from an application's folder."""

import os
import shlex
import socket
import stat
import subprocess
import sys
import tomllib
from contextlib import contextmanager, suppress

import psutil
import pytest

from experimento.journal.worker_records import read_workers
from experimento.supervision import rollback
from experimento.system import processes
from experimento.system.reading import read_system
from tests.support import forks
from tests.support.accounted import ROOT
from tests.support.flawed import flawed
from tests.support.portal import PASSWORD, Portal, serving
from tests.support.waiting import free_port, is_gone, wait_until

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


def test_without_journals_it_prints_how_to_enable_them_and_overwrites_nothing(tmp_path):
    port, log = free_port(), tmp_path / "requests.log"
    argv = [sys.executable, "-m", "http.server", "--bind", "127.0.0.1", str(port)]
    with log.open("w") as file, running(argv, port, cwd=tmp_path, stderr=file) as url:
        code, output = experimento(tmp_path, "init", "--curl", f"curl {url}/")
        assert code == 0, output
        assert f"Se envía una vez: GET {url}/" in output
        assert "export CELERY_LOADER=celery_accounting.loader:Loader" in output
        text = (tmp_path / "experiment.toml").read_text()
        assert read_system(tmp_path / "experiment.toml", {}.get).tables.app is None
        assert experimento(tmp_path, "init", "--curl", f"curl {url}/")[0] == 64
    assert (log.read_text().count("GET"), (tmp_path / "experiment.toml").read_text()) == (1, text)


@pytest.mark.elsewhere
def test_a_wrong_password_writes_no_file(tmp_path):
    (tmp_path / "clip.bin").write_bytes(b"\0")
    with serving(Portal()) as portal:
        portal.password += "!"
        code, output = experimento(tmp_path, "init", "--curl", f"{LOGIN}\n{UPLOAD}".replace("URL", portal.url))
    assert code == 64
    assert "revise su usuario y su contraseña" in output
    assert [path.name for path in tmp_path.iterdir()] == ["clip.bin"]


@pytest.mark.elsewhere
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
            assert (tables["app"]["broker"], tables["witness"]) == (app.url, [{"result_backend": app.url}])
            assert tables["hop"] == [{"task": "part"}, {"task": "work"}]
            assert "p&ss" not in text + output
            assert stat.S_IMODE((tmp_path / "experiment.env").stat().st_mode) == 0o600
            code, output = experimento(tmp_path, "check", "experiment.toml", "--wait", "2min")
            assert code == 0, output


@pytest.mark.elsewhere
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
            process, broker = system.tables.process
            assert processes.find_pids(broker, system.folder) == [app.client.info()["process_id"]]
            assert (system.broker.url, system.tables.witness) == (app.url, ())
            assert processes.find_pids(process, system.folder)[0] == worker.pid
            app.kill(worker)
            rollback.keep(tmp_path / "var", "kill", [rollback.start(process.start, system.folder)])
            rollback.replay(tmp_path / "var", "kill")
            try:
                (again,) = wait_until(lambda: [one for one in read_workers([app.journal]) if one.is_alive], 60)
                assert processes.find_pids(process, system.folder)[0] == again.pid != twin.pid
                assert psutil.Process(again.pid).environ()["API_KEY"] == "it's hidden"
                code, output = experimento(app.folder, "check", "experiment.toml", "--wait", "2min")
                assert code == 0, output
            finally:
                for pid in processes.find_pids(process, system.folder):
                    with suppress(psutil.NoSuchProcess):
                        psutil.Process(pid).kill()
                    wait_until(lambda pid=pid: is_gone(pid), 30)


def test_standard_input_has_a_size_limit(tmp_path):
    code, output = experimento(tmp_path, "init", "--curl", "-", stdin="curl\n" * 1_000_000)
    assert (code, "--curl -: supera el límite de 4 MiB" in output) == (64, True), output
