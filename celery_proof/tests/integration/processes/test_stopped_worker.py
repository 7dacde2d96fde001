"""A worker that has left its launch folder starts again, and one that does not opens the report."""

import shlex
import sys
import xml.etree.ElementTree as ET

import pytest

from celery_proof.tests.support.crashed import crashed_app
from tests.support import forks
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended
SHOP = """
import os, celery
if os.path.exists("broken"):
    raise RuntimeError("no licence")
app = celery.Celery("shop", broker=os.environ["BROKER"])
@app.task(name="work")
def work():
    with open("done.txt", "a") as file:
        file.write("done")
"""
WORKER = "-m celery --workdir src -A shop worker -P solo --without-mingle --without-gossip"


def run(app, *words):
    return forks.run([sys.executable, "-m", "experimento", *words], cwd=app.folder, env=app.environment)


def test_a_worker_with_workdir_is_restarted_or_spared_and_a_dead_one_comes_first(tmp_path):
    with crashed_app(tmp_path) as app:
        (app.folder / "src").mkdir()
        (app.folder / "src" / "shop.py").write_text(SHOP)
        app.start_redis()
        app.run(f"CELERY_LOADER=celery_accounting.loader:Loader exec {shlex.quote(sys.executable)} {WORKER}")
        (first,) = wait_until(app.list_workers, 60, step=0.1)
        assert run(app, "init", "--task", "work").returncode == 0
        path = app.folder / "experiment.toml"
        written = path.read_text()

        path.write_text(written.replace("exec env", "cd ./src && exec env", 1))  # as earlier releases wrote it
        done, report = app.diagnose("--errors")
        assert "donde no existe «src»" in done.stdout
        assert ([worker.pid for worker in app.list_workers()], report.stopped_processes) == ([first.pid], ())

        path.write_text(written)
        done, report = app.diagnose("--errors")
        assert (bool(report.error_rows), report.stopped_processes) == (True, ()), done.stdout
        assert len(app.list_workers()) == 1

        (app.folder / "src" / "broken").touch()
        done, report = app.diagnose("--errors")
        (stopped,) = report.stopped_processes
        assert (stopped.name, "no licence" in stopped.why, WORKER in stopped.start) == ("worker", True, True)
        assert "Nota: La prueba no pudo seguir" not in done.stdout
        assert run(app, "report", "--diagnosis").stdout.startswith("! La prueba dejó parado `worker`")
        (junit,) = app.folder.glob(f"runs/{max(path.name for path in app.folder.glob('runs/*'))}/junit.xml")
        assert WORKER in ET.parse(junit).find("testcase/error").text  # noqa: S314 - our own file
