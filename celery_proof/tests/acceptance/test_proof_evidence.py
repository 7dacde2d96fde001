"""What a proof makes of refusals, of requests that fail by themselves, and of stray files."""

import re

import pytest

from celery_proof.tests.support.crashed import crashed_app
from celery_proof.tests.support.manual_shop import manual_shop, write_task
from experimento.exits import Exit
from tests.support.waiting import free_port

AWARD = "Award.objects.get_or_create(order=order)"
CONFIRM = "Order.objects.filter(pk=pk).update(is_confirmed=True)"
VIEW = """
import itertools, os, time, uuid
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.core.files.uploadedfile import TemporaryUploadedFile
from django.db import transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path
from shop.models import *
from shop.tasks import fulfil

calls = itertools.count(1)

def view(request):
    {}
    return JsonResponse(dict(id="order-%d" % order.pk))

urlpatterns = [path("orders", view)]
"""
ORDER = ("order = Order.objects.create()", "fulfil.delay(order.pk)")


def write_view(*lines):
    return {"urls": VIEW.format("\n    ".join(lines))}


@pytest.fixture
def shop(tmp_path):
    with manual_shop(tmp_path) as application:
        yield application


def test_every_request_that_loses_the_race_with_its_commit_is_counted(shop):
    view = write_view(
        "with transaction.atomic():",
        "    order = Order.objects.create()",
        "    is_early = order.pk in (1, 4, 7, 9)",  # before the recording, during it, and around the crash
        "    task = fulfil.apply_async([order.pk], countdown=0 if is_early else 0.5)",
        "    while is_early and task.id + '] raised' not in open('worker.log').read(): time.sleep(0.05)",
        "    time.sleep(0.5 * is_early)",
    )
    shop.start(view | write_task(AWARD))
    done, report = shop.prove("--task", "web")
    baseline, crash = report.crashes
    lost = shop.query("SELECT id FROM shop_order WHERE id NOT IN (SELECT order_id FROM shop_award)")
    (finding,) = baseline.findings
    assert (finding.diagnosis.value, finding.count) == ("published_before_commit", len(lost)), done.stdout
    assert baseline.uncrashed_requests == len(shop.query("SELECT id FROM shop_order"))
    assert [effect.target for effect in baseline.effects] == ["shop_award"]
    assert (done.returncode, crash.was_made, crash.breaks_later_requests) == (Exit.NOT_MET, True, False)


@pytest.mark.slow
def test_a_task_that_fails_now_and_then_is_not_blamed_on_the_crashes(shop):
    shop.start(write_view(*ORDER) | write_task("if pk % 3 == 0: raise ValueError('unlucky')", AWARD, CONFIRM))
    done, report = shop.prove("--task", "fulfil")
    baseline, *crashes = report.crashes
    assert (baseline.outcome, "ValueError" in done.stdout) == ("failed", True), done.stdout
    assert [row for row in crashes if row.findings or row.is_undecided] == [], done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "outcome"),
    [("pk == 7", "failed"), ("pk > 1 and Order.objects.filter(pk=pk - 1, is_confirmed=False)", "once")],
)
def test_a_repeat_of_the_crash_shows_whether_it_made_the_next_request_fail(shop, condition, outcome):
    shop.start(write_view(*ORDER) | write_task(CONFIRM, f"if {condition}: raise ValueError"))
    done, report = shop.prove("--task", "web")
    assert (report.crashes[0].outcome, "Repitiendo un fallo" in done.stdout) == (outcome, True), done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "words"),
    [("status=429, headers={'Retry-After': '3600'}", "límite de peticiones"), ("status=401", "sesión caducada")],
)
def test_a_lockout_ends_the_proof_and_is_no_harm(shop, response, words):
    refusal = f"if Order.objects.count() >= 7: return HttpResponse('Not now', {response})"
    shop.start(write_view(refusal, *ORDER) | write_task(AWARD, CONFIRM))
    done, report = shop.prove("--task", "fulfil")
    (why,) = (note.values["why"] for note in report.notes if note.code == "proof_aborted")
    assert (done.returncode, words in why, "Not now" in why) == (Exit.INCONCLUSIVE, True, True), done.stdout
    assert [bool(row.findings) or row.is_undecided for row in report.crashes] == [False] * 3


@pytest.mark.slow
def test_a_short_rate_limit_is_waited_out(shop):
    refusal = "if next(calls) % 2: return HttpResponse(status=429, headers={'Retry-After': '0'})"
    shop.start(write_view(refusal, *ORDER) | write_task(AWARD))
    done, report = shop.prove("--task", "web")
    rows = [(row.outcome, row.breaks_later_requests) for row in report.crashes]
    assert rows == [("once", False), ("lost", False)], done.stdout


@pytest.mark.slow
def test_new_files_are_leftovers_until_something_else_has_changed(shop):
    view = write_view(
        "default_storage.save('small/a.txt', ContentFile('a'))",
        "with TemporaryUploadedFile('b', '', 0, None) as upload: default_storage.save('large/b.txt', upload)",
        "name = uuid.uuid4().hex",
        "open(name + '.part', 'w').close()",
        "os.rename(name + '.part', name + '.csv')",
        "open('latest.txt', 'w').close()",
        *ORDER,
    )
    shop.start(view | write_task(AWARD))
    done, report = shop.prove("--task", "web")
    rows = [(row.outcome, len(row.leftovers)) for row in report.crashes[1:]]
    assert rows == [("once", 1), ("once", 2), ("once", 3), ("once", 3), ("lost", 0), ("lost", 0)], done.stdout
    assert not any(row.findings or row.effects for row in report.crashes if row.leftovers)
    assert all((shop.folder / file.target).is_file() for row in report.crashes for file in row.leftovers)


@pytest.mark.slow
def test_a_new_file_that_blocks_the_later_requests_is_harm(shop):
    shop.start(write_view("open('lock', 'x').close()", *ORDER, "os.remove('lock')") | write_task(AWARD))
    done, report = shop.prove("--task", "web")
    baseline, crash = report.crashes
    assert (baseline.outcome, crash.breaks_later_requests, crash.leftovers) == ("once", True, ()), done.stdout


@pytest.mark.slow
def test_a_rate_limit_that_looks_like_an_error_is_not_blamed_on_the_crash_before_it(shop):
    refusal = "if Order.objects.count() == 6 and next(calls) <= 2: return HttpResponse(status=500)"
    shop.start(write_view(refusal, *ORDER) | write_task(AWARD))
    done, report = shop.prove("--task", "web")
    rows = [(row.outcome, row.breaks_later_requests) for row in report.crashes]
    assert rows == [("unknown", False), ("lost", False)], done.stdout


@pytest.mark.slow
def test_a_refusal_that_publishes_the_task_is_not_a_response_that_waits(shop):
    refusal = "if order.pk > 5: time.sleep(0.5); return HttpResponse(status=500)"
    shop.start(write_view(*ORDER, refusal) | write_task(AWARD))
    done, report = shop.prove("--task", "fulfil")
    codes = [note.code for note in report.notes]
    assert ("response_waits" in codes, "proof_aborted" in codes, report.proofs) == (False, True, ()), done.stdout
    assert "puede ser un límite de peticiones" in " ".join(done.stdout.split())


@pytest.mark.slow
def test_a_view_that_gives_up_on_its_task_is_killed_under_load_and_its_refusals_are_noted(shop):
    view = write_view(
        "if Order.objects.count() >= 10: return HttpResponse(status=500)",
        *ORDER,
        "end = time.time() + 3",
        "while not Award.objects.filter(order=order) and time.time() < end: time.sleep(0.05)",
        "if time.time() >= end: return HttpResponse(status=500)",
    )
    shop.start(view | write_task(AWARD))
    done, report = shop.prove("--task", "fulfil", "--duration", "4s", "--rate", "3/s")
    assert {note.code for note in report.notes} >= {"response_waits", "mostly_refused"}, done.stdout


@pytest.mark.slow
def test_a_proof_says_that_the_application_is_not_running(shop):
    shop.start(write_view(*ORDER) | write_task(AWARD))
    shop.close()
    done, report = shop.prove()
    assert "la aplicación no está en marcha" in " ".join(done.stdout.split())
    assert (done.returncode, report.has_proved_nothing) == (Exit.INCONCLUSIVE, True)
    assert report.proofs == ()


def test_a_proof_whose_web_server_is_down_has_proved_nothing(tmp_path):
    with crashed_app(tmp_path) as app:
        app.start_redis()
        app.deploy(witness="")  # with Celery's defaults, which are risks
        file = tmp_path / "experiment.toml"
        put = f'[put]\nurl = "http://127.0.0.1:{free_port()}/"\n[request]\nid.json = "/id"\n[[process]]'
        file.write_text(re.sub(r"(?s)\[put].*?\[\[process]]", put, file.read_text()))
        done, report = app.prove()
    assert report.risks
    assert done.returncode == Exit.INCONCLUSIVE
    assert "Nada probado: la prueba no pudo empezar" in done.stdout
    assert "nadie escucha" in " ".join(done.stdout.split())
