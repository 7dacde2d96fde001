"""celery_accounting in an application with its own Python and its own pinned Celery."""

import json
import subprocess
import sys

import pytest

from comun.installation import ROOT
from tests.support.packaging import UV, find_python, install_celery, run, user_environment
from tests.support.servers import redis_server

APPLICATION = """
import os
from celery import Celery, chain, chord

app = Celery("shop", broker=os.environ["URL"], backend=os.environ["URL"])

@app.task
def work(*_):
    pass

@app.task
def fail():
    raise ValueError("planted")

@app.task(bind=True)
def flaky(self):
    if not self.request.retries:
        raise self.retry(countdown=0)

def order():
    requests = [work.si(), flaky.si(), chain(work.si(), work.si()), chord([work.si(), work.si()], work.si()), fail.si()]
    for result in [request.delay() for request in requests]:
        result.get(timeout=200, propagate=False)
"""


@pytest.mark.parametrize(
    ("pythons", "celery"),
    [(["3.9"], "5.2"), (["3.15", "3.14"], "5.7")],
    ids=["oldest", "newest"],
)
def test_it_changes_no_package_and_accounts_for_every_request(tmp_path, pythons, celery):
    python = install_celery(tmp_path / ".venv", celery, find_python(*pythons))
    before = set(run(UV, "pip", "freeze", cwd=tmp_path).splitlines())
    run(UV, "pip", "install", "--upgrade", ROOT / "celery_accounting", cwd=tmp_path)
    changed = before ^ set(run(UV, "pip", "freeze", cwd=tmp_path).splitlines())
    assert [line.split()[0] for line in changed] == ["celery-accounting"]

    (tmp_path / "shop.py").write_text(APPLICATION)
    with redis_server(tmp_path) as port:
        url = f"redis://127.0.0.1:{port}/0"
        env = user_environment(URL=url, CELERY_LOADER="celery_accounting.loader:Loader")
        with subprocess.Popen(
            [python, "-m", "celery", "-A", "shop", "worker", "-c", "2"], cwd=tmp_path, env=env
        ) as worker:
            try:
                run(python, "-c", "import shop; shop.order()", cwd=tmp_path, env=env)
            finally:
                worker.terminate()
        argv = [sys.executable, "-m", "experimento", "account", "--broker", url, "--out", tmp_path / "account.json"]
        subprocess.run([*argv, tmp_path / "celery-accounting"], cwd=ROOT, check=False)
    fates = json.loads((tmp_path / "account.json").read_text())["fates"]
    assert {fate: number for fate, number in fates.items() if number} == {"done": 4, "failed": 1}
