"""`load` against real systems that fail: an overloaded server, and a Celery application that rolls back."""

import json
import os
import re
import sys
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count

import pytest

from comun.ids import new_id
from comun.messages import Hop
from experimento.exits import Exit
from tests.integration.experimento.discovery.test_init_curl import experimento, running
from tests.support import forks
from tests.support.accounted import ROOT
from tests.support.evidence import write_experiment
from tests.support.raw_server import answering, response
from tests.support.waiting import free_port, wait_until

pytestmark = pytest.mark.extended
SHOP = """
import itertools, os
from celery import Celery
from flask import Flask

celery, app, numbers = Celery("shop", broker=os.environ["BROKER_URL"]), Flask("shop"), itertools.count(1)

@celery.task(name="shop.mail")
def mail(is_paid):
    with open("mails.txt", "a") as file:
        file.write(f"{is_paid}\\n")

@app.post("/orders")
def order():
    is_paid = next(numbers) % 3 > 0
    result = mail.delay(is_paid)
    return ({"id": result.id}, 201) if is_paid else ({"title": "declined"}, 402)
"""


@contextmanager
def serve(answer):
    """Yield the URL of a server that sends the JSON value that `answer()` returns."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = json.dumps(answer()).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_args):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.handle_error = lambda *_args: None  # clients give up
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.fixture(autouse=True)
def _own_state(tmp_path, monkeypatch, tcp_url):
    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    monkeypatch.setenv("RUNS_DIR", str(tmp_path / "runs"))
    monkeypatch.setenv("BROKER_URL", tcp_url)


@pytest.mark.parametrize("length", [["--duration", "4s"], ["--duration", "12s", "--until-decided"]])
def test_an_overload_is_not_met(length, tmp_path):
    turn, released = threading.Lock(), threading.Event()

    def answer_ten_a_second():
        with turn:
            released.wait(0.1)
        return {}

    with serve(answer_ten_a_second) as url:
        file = write_experiment(tmp_path, f"[put]\nurl = '{url}'")
        code, output = experimento(
            tmp_path, "load", "--experiment", str(file), "--rate", "20/s", "--timeout", "1s", *length
        )
        released.set()
    assert code == Exit.NOT_MET, output
    assert "experimento capacity" in output
    assert json.loads((tmp_path / "runs/latest/summary.json").read_text())["requests"]["intended"] < 240


def test_the_file_of_init_fails_a_service_whose_later_answers_are_not_ok(tmp_path):
    numbers = count()
    load = (
        "load",
        "--experiment",
        "experiment.toml",
        "--rate",
        "100/s",
        "--duration",
        "1s",
        "--require",
        "service>=90%",
    )
    with serve(lambda: {"ok": next(numbers) % 2 == 0}) as url:
        assert "código de estado" not in experimento(tmp_path, "init", "--curl", f"curl {url}")[1]
        code, output = experimento(tmp_path, *load)
    assert (code, "solo se comprueba el código de estado" in output) == (Exit.NOT_MET, False), output


@pytest.mark.parametrize("place", ["json = '/id'", "task = 'shop.mail'"])
def test_the_mails_of_refused_orders_are_unexpected(place, tmp_path, tcp_url):
    (tmp_path / "shop.py").write_text(SHOP)
    port, mails = free_port(), tmp_path / "mails.txt"
    variables = {"CELERY_LOADER": "celery_accounting.loader:Loader", "PYTHONPATH": str(ROOT)}
    options = {"cwd": tmp_path, "env": os.environ | variables}
    worker = forks.Fork([sys.executable, "-m", "celery", "-A", "shop.celery", "worker", "--pool=solo"], **options)
    try:
        with running(
            [sys.executable, "-m", "flask", "--app", "shop", "run", "--port", str(port)], port, **options
        ) as url:
            tables = f"[put]\nmethod = 'POST'\nurl = '{url}/orders'\n[request]\nid = {{ {place} }}\n"
            tables += f"[app]\nbroker = '{tcp_url}'"
            words = ("--experiment", str(write_experiment(tmp_path, tables)), "--rate", "10/s", "--duration", "3s")
            code, output = experimento(tmp_path, "load", *words, "--settle", "30s", "--require", "unexpected==0")
        wait_until(lambda: mails.exists() and len(mails.read_text().split()) == 30, 5)
    finally:
        worker.terminate()
        worker.wait()
    assert code == Exit.NOT_MET, output
    assert f"unexpected==0: no cumple · observado: {mails.read_text().count('False')}" in output


@pytest.mark.parametrize("path", ["/", "/api", "/status/"])
def test_deeply_nested_json_at_any_route_still_gets_a_verdict(path, tmp_path):
    def answer(request):
        accepted = json.dumps({"status": Hop.REQUESTED.message(), "id": new_id(time.time_ns() // 1_000, 0)})
        return response(b"[" * 200_000 if request.path.startswith(path) else accepted.encode())

    with answering(answer) as server:
        code, output = experimento(tmp_path, "load", "--url", server.url, "--threads", "2", "--pause", "0")
    assert code in (Exit.NOT_MET, Exit.INCONCLUSIVE), output
    assert "Veredicto" in output


@pytest.mark.parametrize(("status", "command"), [(500, "check"), (404, "check"), (429, "capacity")])
def test_capacity_is_advised_only_for_a_server_that_sheds_load(status, command, tmp_path):
    numbers = count()
    with answering(lambda _request: response(status=status if next(numbers) % 2 else 200)) as server:
        file = write_experiment(tmp_path, f"[put]\nurl = '{server.url}'")
        code, output = experimento(tmp_path, "load", "--experiment", str(file), "--threads", "10", "--pause", "0")
    assert code == Exit.NOT_MET
    assert re.findall(r"experimento (check|capacity)", output) == [command]


def test_an_id_that_nothing_follows_is_only_a_note(tmp_path):
    with answering(response(b"{}")) as server:
        file = write_experiment(tmp_path, f"[put]\nurl = '{server.url}?order={{id}}'")
        code, output = experimento(tmp_path, "check", str(file))
    assert code == Exit.MET
    assert "! ni [app] ni [[witness]]" in output
