"""The proof does not wait for a task that is scheduled beyond `[require] deadline`."""

import sys
import tomllib

import pytest

from celery_proof.diagnosis.model import RiskState, judge_risks
from celery_proof.tests.support.manual_shop import manual_shop, read_examples, write_task
from experimento.causes.catalogue import Diagnosis
from experimento.exits import Exit
from tests.support import forks

pytestmark = pytest.mark.extended
ON_COMMIT = read_examples("Publish after the commit")
REMIND = "@shared_task\ndef remind(pk):\n    Order.objects.filter(pk=pk).update(is_confirmed=True)\n"
HOPS = '[[hop]]\ntask = "shop.tasks.fulfil"\n[[hop]]\ntask = "shop.tasks.remind"\n'
URLS = """
from django.http import JsonResponse
from django.urls import path
from shop.models import Order
from shop.orders import place_order
import celery_accounting

def order(request):
    with celery_accounting.request(f"order-{Order.objects.count() + 1}"):
        return JsonResponse({"id": f"order-{place_order('ana@example.test').pk}"})

urlpatterns = [path("orders", order)]
"""
WITNESS = """[[witness]]
sql = "SELECT 'order-' || id FROM shop_order WHERE is_confirmed"
database = "sqlite:///shop.db"
"""


@pytest.fixture
def shop(tmp_path):
    with manual_shop(tmp_path) as application:
        yield application


def schedule(seconds):
    return ON_COMMIT | {"urls": URLS} | write_task(f"remind.apply_async([pk], countdown={seconds})", rest=REMIND)


def test_crashes_and_errors_pass_and_name_the_reminder_as_not_examined(shop):
    shop.start(schedule(150), unnamed=["web"], tables=HOPS)
    done, report = shop.prove("--errors")
    assert done.returncode == Exit.MET, done.stdout + done.stderr
    assert {fact.code: fact.values for fact in report.unexamined}["postponed_tasks"] == {"tasks": "`shop.tasks.remind`"}
    assert {row.point.task for row in report.crashes} == {"", "shop.tasks.fulfil"}
    assert any(row.point.fault for row in report.crashes)


def test_a_request_whose_witness_needs_tomorrows_task_is_not_called_lost(shop):
    shop.start(schedule(86_400), tables=WITNESS)
    done, report = shop.prove()
    assert [row.outcome for row in report.crashes] == ["unknown"], done.stdout + done.stderr
    assert "tarea programada" in report.crashes[0].why


@pytest.mark.parametrize(("tables", "tasks"), [("", "fulfil."), (WITNESS, "fulfil, shop.tasks.remind.")])
def test_a_task_just_beyond_the_deadline_is_followed_only_if_the_witness_needs_it(shop, tables, tasks):
    shop.start(schedule(9), tables=tables)
    done, _report = shop.prove("--task", "none")
    assert f"Tiene: shop.tasks.{tasks}" in " ".join(done.stderr.split()), done.stdout


def test_a_chain_ends_well_without_its_postponed_step(shop):
    line = "(remind.si(pk) | later.si().set(countdown=86_400) | remind.si(pk)).delay()"
    shop.start(ON_COMMIT | {"urls": URLS} | write_task(line, rest=REMIND + "@shared_task\ndef later(): pass\n"))
    done, _report = shop.prove("--task", "none")
    assert "Tiene: shop.tasks.fulfil, shop.tasks.remind." in " ".join(done.stderr.split()), done.stdout


ONLY_REMINDER = """
from shop.models import Order
from shop.tasks import remind

def place_order(email):
    order = Order.objects.create(email=email)
    remind.apply_async([order.pk], countdown=90 * 86_400)
    return order
"""


def test_the_view_is_tried_although_its_only_task_is_months_away(shop):
    shop.start(write_task(rest=REMIND) | {"orders": ONLY_REMINDER})
    file = shop.folder / "experiment.toml"
    curl = f"curl -X POST {tomllib.loads(file.read_text())['put']['url']}"
    init = [sys.executable, "-m", "experimento", "init", "--force", "--curl", curl]
    written = forks.run(init, cwd=shop.folder, env=shop.environment, check=True)
    assert "No se espera a shop.tasks.remind" in written.stdout + written.stderr
    assert "Esperando" not in written.stdout + written.stderr
    file.write_text(file.read_text() + 'deadline = "5s"\n')  # for the wait for a possible outbox

    done, report = shop.diagnose("--prove")
    states = {verdict.diagnosis: verdict.state for verdict in judge_risks(report) if verdict.counts}
    assert states[Diagnosis.ETA_BEYOND_TIMEOUT] is RiskState.PREDICTED, done.stdout + done.stderr
    assert states[Diagnosis.ERROR_HALF_DONE] is RiskState.DEMONSTRATED
    assert set(report.scheduled_tasks.values()) == {"shop.tasks.remind"}
    assert not report.notes
