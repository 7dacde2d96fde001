"""A Django shop follows the advice as it is printed: `on_commit`, and `[[accept]]`. The truth is a mail sink."""

import json
import re
import socketserver
import sys
import threading
from collections import Counter
from urllib.request import Request, urlopen

import psutil
import pytest

from celery_proof.diagnosis.model import RiskState, judge_risks
from celery_proof.tests.support.crashed import LATE, crashed_app
from experimento.causes.catalogue import Diagnosis
from experimento.exits import Exit
from tests.support import accounted, forks
from tests.support.waiting import free_port, is_gone, wait_until

SOUND = {"broker_transport_options": {"visibility_timeout": 200}}
DELAY = "task.delay(order.pk)"
SETTINGS = """\
import sys
ROOT_URLCONF = "__main__" if "runserver" in sys.argv else "shop"
SECRET_KEY, DEBUG, EMAIL_HOST, EMAIL_PORT = "test", True, "127.0.0.1", {mail_port}
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "ATOMIC_REQUESTS": True}}}}
"""
SHOP = """\
import functools, os, sys, time
import django
from celery import Celery
from django.core.mail import send_mail
from django.core.management import execute_from_command_line
from django.db import connection, models, transaction
from django.http import JsonResponse
from django.urls import path

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
app = Celery("shop", broker=os.environ["BROKER"])
app.conf.update({config!r})

class Order(models.Model):
    is_confirmed = models.BooleanField(default=False)
    class Meta:
        app_label = "shop"

@app.task(name="shop.confirm")
def task(key):
    order = Order.objects.get(pk=key)
    if not order.is_confirmed:
        send_mail(f"Order {{key}}", "Thank you", "shop@example.com", ["ana@example.com"])
        Order.objects.filter(pk=key).update(is_confirmed=True)

def place(request):
    order = Order.objects.create()
    {publication}
    time.sleep({rest})
    return JsonResponse({{"order": order.pk}})

urlpatterns = [path("", place)]
if __name__ == "__main__":
    if not connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(Order)
    execute_from_command_line()
"""


class MailHandler(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 sink\r\n")
        for line in self.rfile:
            if line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                lines = iter(lambda: self.rfile.readline() or b".\r\n", b".\r\n")
                self.server.orders.update(re.findall(rb"Subject: Order (\d+)", b"".join(lines)))
            self.wfile.write(b"221 bye\r\n" if line.upper().startswith(b"QUIT") else b"250 ok\r\n")


class Shop:
    def __init__(self, app, sink):
        self.app, self.mails, self._mail_port, self._port = app, sink.orders, sink.server_address[1], free_port()
        self.url = f"http://127.0.0.1:{self._port}/"

    def deploy(self, publication, config, rest=0.0, variables=""):
        """Write the code, and start the web server and a worker in place of the running ones."""
        for process in self._list_processes():
            process.kill()
            wait_until(lambda process=process: is_gone(process.pid), 30)
        self.code = SHOP.format(config=config, publication=publication, rest=rest)
        (self.app.folder / "shop.py").write_text(self.code)
        (self.app.folder / "settings.py").write_text(SETTINGS.format(mail_port=self._mail_port))
        python = f"CELERY_LOADER=celery_accounting.loader:Loader {variables} exec '{sys.executable}' -B"
        self.app.run(f"{python} shop.py runserver --noreload {self._port}")
        self.app.run(f"{python} -m celery -A shop worker -c 1 --without-mingle --without-gossip")
        wait_until(lambda: self.app.list_workers() and self._list_listeners(), 60, step=0.1)

    def order(self):
        """Place an order, and wait until its task has ended."""

        def count_ends():
            return sum(event.kind in ("finished", "failed") for event in accounted.events(self.app.folder / "journal"))

        before = count_ends()
        with urlopen(Request(self.url, b""), timeout=30) as response:  # noqa: S310 - the test's server
            order = json.load(response)["order"]
        wait_until(lambda: count_ends() > before, 30, step=0.1)
        return str(order).encode()

    def init(self):
        argv = [sys.executable, "-m", "experimento", "init", "--force", "--curl", f"curl -X POST {self.url}"]
        forks.run(argv, cwd=self.app.folder, env=self.app.environment, check=True)

    def run(self, *words):
        return forks.run(self.app.make_command(*words), cwd=self.app.folder, env=self.app.environment)

    def accept(self, text):
        with (self.app.folder / "experiment.toml").open("a") as file:
            file.write(f"\n{text}\n")

    def find_line(self, text):
        return f"shop.py:{self.code[: self.code.index(text)].count(chr(10)) + 1}"

    def _list_listeners(self):
        return [one.pid for one in psutil.net_connections("tcp") if one.laddr.port == self._port and not one.raddr]

    def _list_processes(self):
        mains = [*self._list_listeners(), *(worker.pid for worker in self.app.list_workers())]
        return [one for main in map(psutil.Process, mains) for one in (main, *main.children())]


@pytest.fixture
def shop(tmp_path):
    with crashed_app(tmp_path) as app, socketserver.ThreadingTCPServer(("127.0.0.1", 0), MailHandler) as sink:
        sink.orders, sink.daemon_threads = Counter(), True
        threading.Thread(target=sink.serve_forever, args=(0.05,), daemon=True).start()
        app.start_redis("--appendonly", "yes", is_named=True)
        yield Shop(app, sink)
        sink.shutdown()


def find_verdicts(report):
    return [verdict for verdict in judge_risks(report) if verdict.diagnosis is Diagnosis.PUBLISHED_BEFORE_COMMIT]


@pytest.mark.slow
def test_a_task_that_is_published_under_atomic_requests_is_named_and_both_remedies_work(shop):
    shop.deploy(DELAY, LATE | SOUND, rest=1.0)
    assert shop.mails[shop.order()] == 0
    shop.init()
    assert "Causas posibles: tarea publicada antes del commit" in " ".join(shop.run("account").stdout.split())
    done, report = shop.app.prove()
    (verdict,) = find_verdicts(report)
    assert (done.returncode, verdict.state) == (Exit.NOT_MET, RiskState.DEMONSTRATED), done.stdout
    lines = {"where": shop.find_line(DELAY), "written": shop.find_line("Order.objects.create")}
    assert verdict.risk.fact.values == {"task": "shop.confirm", "table": "shop_order", **lines}

    shop.deploy(DELAY, LATE | SOUND, rest=1.0, variables="CELERY_ACCOUNTING_PAUSES=1")
    shop.order()
    done = shop.run("diagnose")
    assert (done.returncode, "Observado · tarea publicada antes" in done.stdout) == (Exit.NOT_MET, True), done.stdout
    assert lines["where"] in shop.run("account").stdout
    remedies = re.findall(r"`([\w.]*on_commit\(.*?\))`", done.stdout)
    assert len(remedies) == 2
    for remedy in remedies:
        shop.deploy(remedy, LATE | SOUND, rest=1.0, variables="CELERY_ACCOUNTING_PAUSES=1")
        assert shop.mails[shop.order()] == 1
        done = shop.run("diagnose")
        assert (done.returncode, "antes del commit" in done.stdout) == (Exit.MET, False), done.stdout


def accept_as_printed(shop, output):
    tables = re.findall(r'^\[\[accept]]\n.*?reason = ""$', output, re.MULTILINE | re.DOTALL)
    shop.accept("\n".join(tables).replace('reason = ""', 'reason = "rare"'))
    return set(re.findall(r'task = "(.*)"\noutcome = "(.*)"', "\n".join(tables)))


@pytest.mark.slow
def test_a_repeated_mail_passes_once_the_printed_tables_are_pasted(shop):
    shop.deploy("task.delay_on_commit(order.pk)", LATE | SOUND)
    shop.init()
    done, _report = shop.app.prove()
    assert (done.returncode, max(shop.mails.values())) == (Exit.NOT_MET, 2), done.stdout
    assert accept_as_printed(shop, done.stdout) == {("shop.confirm", "effect_twice"), ("web", "lost")}
    done, report = shop.app.prove()
    assert (done.returncode, "salvo 2 resultados aceptados" in done.stdout) == (Exit.MET, True), done.stdout
    assert {row.outcome for row in report.crashes if row.accepted} == {"effect_twice", "lost"}


@pytest.mark.slow
def test_a_task_may_run_at_most_once(shop):
    shop.deploy("task.delay_on_commit(order.pk)", SOUND)
    shop.init()
    assert shop.run("diagnose").returncode == Exit.NOT_MET
    shop.accept('[[accept]]\ntask = "shop.confirm"\noutcome = "lost"\nreason = "never twice"')
    done = shop.run("diagnose")
    assert (done.returncode, "acks_late = True" in done.stdout) == (Exit.MET, False), done.stdout
    done, _report = shop.app.prove()
    assert (done.returncode, "en `effects` falta" in done.stdout) == (Exit.NOT_MET, True), done.stdout
    assert shop.run("accept", "--all", "--reason", "never twice").returncode == Exit.MET
    done, _report = shop.app.prove()
    assert (done.returncode, max(shop.mails.values())) == (Exit.MET, 1), done.stdout
