"""`diagnose --prove` between effects, and the remedies of celery_proof/docs/remedies.md as they are printed."""

import sqlite3
from collections import Counter
from contextlib import closing

import psutil
import psycopg
import pytest

from celery_accounting.settings import PAUSES_VARIABLE
from celery_proof.tests.support.manual_shop import manual_shop, read_examples, read_tables, write_task
from experimento.exits import Exit
from tests.support.postgres import create_database

pytestmark = pytest.mark.early
ON_COMMIT, OUTBOX = read_examples("Publish after the commit"), read_examples("An outbox")
STEPS = read_examples("A unique key") | read_examples("An idempotency key") | read_examples("A mail")
CHARGE = ("from shop.payments import charge", "charge(order)")
AWARD = ("from shop.points import award_points", "award_points(order)")
CONFIRM = ("from shop.mails import confirm", "confirm(order)")


@pytest.fixture
def shop(tmp_path, request):
    with manual_shop(tmp_path) as application:
        yield application.use_recording(request)


def test_a_flag_after_a_mail_mails_twice_and_a_publication_after_a_commit_is_lost(shop):
    shop.start(ON_COMMIT | STEPS | write_task(*CONFIRM), has_pauses=False)
    before = psutil.Process(int((shop.folder / "web.pid").read_text())).environ()
    done, report = shop.prove()
    assert done.returncode == Exit.NOT_MET, done.stdout + done.stderr
    assert [(row.point.task, row.outcome) for row in report.crashes if row.effects] == [
        ("web", "lost"),
        ("shop.tasks.fulfil", "effect_twice"),
    ]
    assert "correo enviado dos veces, shop/mails.py:12" in done.stdout
    assert all(row.is_compared and not row.is_undecided for row in report.crashes)
    mails = shop.count_marks("Order")
    (twice,) = (row for row in report.crashes if row.outcome == "effect_twice")
    assert [f"order-{order}" for order, count in mails.items() if count == 2] == [twice.request]
    assert Counter(mails.values())[0] == 1
    after = psutil.Process(int((shop.folder / "web.pid").read_text())).environ()
    assert PAUSES_VARIABLE not in after
    assert after | {"SHLVL": ""} == before | {"SHLVL": ""}
    assert not list(shop.folder.glob("journal/pause*"))


@pytest.mark.parametrize(
    "request_id",
    [
        'json = "/id"',
        pytest.param('task = "shop.tasks.fulfil", within = "8s"', marks=pytest.mark.recorded("outbox_without_id")),
    ],
)
def test_the_manuals_outbox_and_keys_pass_without_a_witness(shop, request_id):
    shop.start(OUTBOX | STEPS | write_task(*AWARD, *CHARGE, "order.save()"), relay="shop.relay")
    file = shop.folder / "experiment.toml"
    file.write_text(file.read_text().replace('json = "/id"', request_id))
    done, report = shop.prove()
    assert done.returncode == Exit.MET, done.stdout + done.stderr
    unexamined = {fact.code: fact.values for fact in report.unexamined}
    assert (unexamined["no_web_gap"]["name"], unexamined["other_process"]["name"]) == ("web", "relay")
    assert sum(row.point.step == "effect" and row.outcome == "ran_twice" for row in report.crashes) == 2
    charges = shop.count_marks("charges")
    assert set(charges.values()) == {1}
    assert shop.query("SELECT points FROM shop_customer") == [10 * len(charges)]


def write_retrying_task(*lines):
    options = "@shared_task(autoretry_for=[Exception], default_retry_delay=2, max_retries=4)"
    return {"tasks": write_task(*lines)["tasks"].replace("@shared_task", options)}


PROSE_RECIPES = (
    "import redis, requests; from django.conf import settings; from django.db import transaction",
    "from django.core.files.base import ContentFile; from django.core.files.storage import FileSystemStorage",
    "with redis.Redis.from_url(settings.CELERY_BROKER_URL).lock(f'lock:{pk}', timeout=4, blocking=False):",
    "    with transaction.atomic():",
    "        if Order.objects.filter(pk=pk, is_confirmed=False).update(is_confirmed=True):",
    "            Customer.objects.create(email=f'payee{pk}', points=50)",
    "    amount = Customer.objects.get(email=f'payee{pk}').points",
    "    options = dict(json=amount, headers={'Idempotency-Key': str(pk)}, timeout=10)",
    "    requests.post(f'{settings.PAYMENTS}/charges/{pk}', **options).raise_for_status()",
    "FileSystemStorage('media', allow_overwrite=True).save(f'{pk}.html', ContentFile('report'))",
)


@pytest.mark.slow
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(
    ("view", "body", "harms"),
    [
        (OUTBOX, (*AWARD, *CHARGE), set()),
        (OUTBOX, PROSE_RECIPES, set()),
        (ON_COMMIT, CONFIRM, {("web", "lost"), ("fulfil", "effect_twice")}),
    ],
    ids=["keys", "prose", "mail"],
)
def test_a_recipe_leaves_only_what_its_price_names(shop, view, body, harms):
    shop.start(view | STEPS | write_retrying_task(*body), relay="shop.relay" if view is OUTBOX else "")
    done, report = shop.prove("--errors", "--overlaps")

    assert done.returncode == (Exit.NOT_MET if harms else Exit.MET), done.stdout + done.stderr
    assert {(row.point.task.rpartition(".")[2], row.outcome) for row in report.crashes if row.findings} == harms
    assert {row.outcome for row in report.overlap_rows} == {"once"}, done.stdout
    assert set(shop.count_marks("charges").values()) <= {0, 1}


@pytest.mark.slow
@pytest.mark.timeout(1_800)
def test_the_mail_recipe_passes_with_its_tables(shop):
    shop.start(OUTBOX | STEPS | write_retrying_task(*CONFIRM), relay="shop.relay", tables=read_tables("A mail"))
    done, report = shop.prove("--errors", "--overlaps")

    assert done.returncode == Exit.MET, done.stdout + done.stderr
    assert all(table.count for table in report.acceptances)


RELAY_TASK = """
@shared_task
def relay():
    for message in Outbox.objects.all():
        fulfil.delay(*message.args)
        message.delete()
"""
EAGER_OUTBOX = """
from django.db import transaction
from shop.models import Order, Outbox
from shop.tasks import fulfil

def place_order(email):
    with transaction.atomic():
        order = Order.objects.create(email=email)
        message = Outbox.objects.create(task=fulfil.name, args=[order.pk])
    fulfil.delay(order.pk)
    message.delete()
    return order
"""


def test_a_periodic_task_may_be_the_relay(shop):
    modules = OUTBOX | STEPS | write_task(*CHARGE, rest=RELAY_TASK)
    shop.start(modules, relay="celery -A shop beat", unnamed=["relay"])
    done, report = shop.prove()
    assert done.returncode == Exit.MET, done.stdout + done.stderr
    assert {row.point.task for row in report.crashes} == {"", "shop.tasks.fulfil"}
    assert set(shop.count_marks("charges").values()) == {1}


def test_a_relay_that_works_only_after_a_crash_is_waited_for(shop):
    slow_relay = OUTBOX["relay"].replace("        app.send_task", "        time.sleep(2)\n        app.send_task")
    slow_relay = slow_relay.replace(
        "app.send_task(", "Outbox.objects.filter(pk=message.pk).exists() and app.send_task("
    )
    shop.start(STEPS | write_task(*CHARGE) | {"orders": EAGER_OUTBOX, "relay": slow_relay}, relay="shop.relay")
    done, report = shop.prove("--task", "web")
    assert [row.outcome for row in report.crashes if row.point.task] == ["once", "ran_twice"], done.stdout + done.stderr
    assert set(shop.count_marks("charges").values()) == {1}


@pytest.mark.recorded("other_amount")
def test_a_second_run_that_sends_another_amount_once_is_not_called_safe(shop):
    body = (
        "import requests; from django.conf import settings",
        "amount = 50 if Award.objects.get_or_create(order=order)[1] else 0",
        'url = f\'{settings.PAYMENTS}/{"charges" if amount else "nothing"}/{pk}\'',
        "requests.post(url, json={'eur': amount}, headers={'Idempotency-Key': str(pk)}, timeout=10)",
    )
    shop.start(ON_COMMIT | write_task(*body), unnamed=["web"])
    done, report = shop.prove()
    unpaid = [f"order-{order}" for order, count in shop.count_marks("charges").items() if not count]
    assert [row.request for row in report.crashes if row.is_undecided] == unpaid, done.stdout + done.stderr
    assert (done.returncode, len(unpaid)) == (Exit.INCONCLUSIVE, 1)
    assert "con otro contenido: llamada POST" in done.stdout


def prove_voucher(shop, *lines):
    """Prove a task whose `lines` compute a `code`. It stores that in a row and in Redis, and sends it, each once."""
    body = (
        "import random, time, redis, requests; from django.conf import settings; from django.db import connection",
        "is_first_run = Award.objects.get_or_create(order=order)[1]",
        *lines,
        "connection.cursor().execute('INSERT OR IGNORE INTO voucher (id, code) VALUES (%s, %s)', [pk, code])",
        "[code] = connection.cursor().execute('SELECT code FROM voucher WHERE id = %s', [pk]).fetchone()",
        "redis.Redis.from_url(settings.CELERY_BROKER_URL).set('last_code', code)",
        "options = dict(json={'code': code}, headers={'Idempotency-Key': str(pk)}, timeout=10)",
        "requests.post(f'{settings.PAYMENTS}/charges/{pk}', **options)",
    )
    with closing(sqlite3.connect(shop.folder / "shop.db")) as database:
        database.execute("CREATE TABLE voucher (id INTEGER PRIMARY KEY, code TEXT)")
    shop.start(ON_COMMIT | write_task(*body), unnamed=["web"])
    return shop.prove()


@pytest.mark.parametrize(
    "code",
    [
        pytest.param("pk // 8", id="counter"),
        pytest.param("random.Random(max(pk, 7)).choice(['hi', 'good day'])", id="random", marks=pytest.mark.slow),
        pytest.param("time.gmtime().tm_min if pk > 7 else 60", id="minute", marks=pytest.mark.slow),
    ],
)
def test_a_value_on_which_only_the_first_requests_agree_is_no_finding(shop, code):
    done, report = prove_voucher(shop, f"code = {code}")

    assert "Enviando más peticiones normales" in done.stdout, done.stdout + done.stderr
    assert not any(row.effects for row in report.crashes), done.stdout
    assert report.damaged_requests == ()
    assert done.returncode == Exit.MET, done.stdout


@pytest.mark.slow
def test_a_value_that_a_crash_spoils_for_all_later_requests_stays_a_finding(shop):
    done, _report = prove_voucher(
        shop,
        "if not is_first_run: os.makedirs('spoiled', exist_ok=True)",
        "code = 0 if os.path.exists('spoiled') else 50",
    )

    assert shop.query("SELECT code FROM voucher ORDER BY id")[-1] == "0"
    assert done.returncode != Exit.MET
    assert "con otro contenido" in done.stdout.partition("Enviando más peticiones normales")[2]


def test_a_random_code_that_a_second_run_leaves_empty_is_not_called_safe(shop):
    body = (
        "from django.db import connection",
        "code = os.urandom(8).hex() if Award.objects.get_or_create(order=order)[1] else None",
        "connection.cursor().execute('INSERT OR IGNORE INTO voucher (id, code) VALUES (%s, %s)', [pk, code])",
    )
    with closing(sqlite3.connect(shop.folder / "shop.db")) as database:
        database.execute("CREATE TABLE voucher (id INTEGER PRIMARY KEY, code TEXT)")
    shop.start(ON_COMMIT | write_task(*body), unnamed=["web"])
    done, report = shop.prove()
    (empty,) = shop.query("SELECT id FROM voucher WHERE code IS NULL")
    assert [row.request for row in report.crashes if row.is_undecided] == [f"order-{empty}"], done.stdout + done.stderr
    assert "con otro contenido: escritura en voucher (code)" in done.stdout


GLOBAL_SESSION = """
import sqlalchemy as sa
from sqlalchemy.orm import Session, declarative_base

class Receipt(declarative_base()):
    __tablename__ = "receipt"
    id = sa.Column(sa.Integer, primary_key=True)
    order_id = sa.Column(sa.Integer)

engine = sa.create_engine("{url}", poolclass=sa.NullPool)
session = Session(engine)
"""


def list_remedies_for_later_requests(report):
    findings = [finding for row in report.crashes for finding in row.findings]
    return {finding.remedy.value for finding in findings if finding.diagnosis.value == "breaks_later_requests"}


def test_a_session_that_needs_a_rollback_is_blamed_since_a_restart_cures_it(shop):
    url = create_database()
    with psycopg.connect(url) as database:
        database.execute("CREATE TABLE receipt (id serial PRIMARY KEY, order_id integer)")
    rest = GLOBAL_SESSION.format(url=url.replace("postgresql:", "postgresql+psycopg:"))
    shop.start(
        ON_COMMIT | write_task("session.add(Receipt(order_id=pk))", "session.commit()", rest=rest), concurrency=1
    )
    done, report = shop.prove("--errors", "--severity", "high", "--task", "shop.tasks.fulfil")
    assert list_remedies_for_later_requests(report) == {"reset_session"}, done.stdout + done.stderr
    assert "Un reinicio lo arregló" in done.stdout
    assert "Repare los datos" not in done.stdout


def test_the_data_that_an_error_leaves_is_blamed_since_no_restart_cures_it(shop):
    body = (
        "for earlier in Award.objects.all(): open(f'{earlier.order_id}.pdf').close()",
        "Award.objects.create(order=order)",
        "open(f'{pk}.pdf', 'w').close()",
    )
    shop.start(ON_COMMIT | write_task(*body))
    done, report = shop.prove("--errors", "--severity", "high", "--task", "shop.tasks.fulfil")
    assert list_remedies_for_later_requests(report) == {"repair_leftovers"}, done.stdout + done.stderr
    assert "Un reinicio lo arregló" not in done.stdout


def test_a_crash_that_breaks_the_later_requests_is_blamed_and_ends_the_proof(shop):
    body = (
        "if not Award.objects.filter(order=order).exists():",
        "    for earlier in Award.objects.all(): open(f'{earlier.order_id}.pdf').close()",
        "    Award.objects.create(order=order)",
        "    open(f'{pk}.pdf', 'w').close()",
    )
    shop.start(ON_COMMIT | write_task(*body))
    done, report = shop.prove()
    (row,) = (row for row in report.crashes if row.breaks_later_requests)
    assert (done.returncode, row.outcome, row.effects[0].where) == (Exit.NOT_MET, "lost", "shop/tasks.py:11"), (
        done.stdout
    )
    assert [finding.diagnosis.value for finding in row.findings] == ["half_done", "breaks_later_requests"]
    assert "FileNotFoundError" in done.stdout
    assert "application_broken" in [note.code for note in report.notes]


@pytest.mark.parametrize("has_witness", [False, pytest.param(True, marks=pytest.mark.recorded("witnessed_child"))])
def test_a_child_process_leaves_a_repeat_undecided_until_a_witness_counts_it(shop, has_witness):
    witness = '[[witness]]\nfile = "lines.txt"\nline = "(order-.+)"\n' * has_witness
    body = "subprocess.run(['sh', '-c', f'echo order-{pk} >> lines.txt'])"
    shop.start(ON_COMMIT | write_task(body), unnamed=["web"], tables=witness)
    done, report = shop.prove()
    rows = [row for row in report.crashes if row.point.step == "finished"]
    lines = Counter((shop.folder / "lines.txt").read_text().split())
    assert [lines[row.request] for row in rows] == [2, 2], done.stdout + done.stderr
    assert "servidor web sin examinar" in done.stdout
    if has_witness:
        assert (done.returncode, {row.outcome for row in rows}) == (Exit.NOT_MET, {"effect_twice"})
    else:
        assert (done.returncode, {row.is_undecided for row in rows}) == (Exit.INCONCLUSIVE, {True})
        assert "proceso hijo sh, shop/tasks.py:8" in done.stdout


LATE_MAIL = """
import threading
from django.core.mail import send_mail
from shop.models import Customer, Order
from shop.tasks import fulfil

def place_order(email):
    Customer.objects.create(email="audit")
    order = Order.objects.create(email=email)
    fulfil.delay(order.pk)
    threading.Timer(0.7, send_mail, [f"Order {order.pk}", "", "shop@example.test", [email]]).start()
    return order
"""


def test_the_late_mail_of_one_request_does_not_make_up_for_that_of_the_next(shop):
    shop.start(write_task() | {"orders": LATE_MAIL.replace("0.7", "3")})
    done, report = shop.prove("--task", "web")
    rows = [row for row in report.crashes if row.point.task]
    assert [any(one.kind == "mail" for one in row.effects) for row in rows] == [True] * 3, done.stdout + done.stderr
    # The first crash precedes its order. No crash may hit the pending mail of an earlier request.
    assert Counter(shop.count_marks("Order").values())[0] == 2


def test_a_mail_after_the_response_is_crashed_too_and_an_ignored_effect_is_not(shop):
    shop.start(write_task() | {"orders": LATE_MAIL})
    file = shop.folder / "experiment.toml"
    file.write_text(file.read_text().replace("[require]", 'ignore_effects = ["sql shop_customer"]\n[require]'))
    done, report = shop.prove("--task", "web")
    rows = [(row.point.effect.kind, row.outcome, len(row.effects)) for row in report.crashes if row.point.effect]
    assert rows == [("publish", "lost", 2), ("mail", "lost", 1)], done.stdout + done.stderr
    assert Counter(shop.count_marks("Order").values())[0] == 2


SECOND_CALL = """
import threading
from shop.models import Order
from shop.tasks import fulfil

def place_order(email):
    first, second = Order.objects.bulk_create([Order(email=email), Order(email=email)])
    fulfil.delay(first.pk)
    threading.Timer(0.3, fulfil.delay, [second.pk]).start()
    return first
"""


def test_a_second_call_of_a_task_just_after_the_response_is_crashed_too(shop):
    shop.start(STEPS | write_task(*CHARGE) | {"orders": SECOND_CALL})
    done, report = shop.prove("--task", "fulfil")
    assert {row.point.call for row in report.crashes if row.was_made} == {1, 2}, done.stdout + done.stderr
    assert [row for row in report.crashes if row.effects or row.is_undecided] == []
    assert set(shop.count_marks("charges").values()) == {1}


@pytest.mark.slow
def test_a_read_without_a_timeout_is_no_effect_and_moves_no_crash(shop):
    body = (
        "import requests; from django.conf import settings",
        "for method, path in ('GET', 'rates'), ('PUT', 'quotes'), ('PUT', 'labels'):",
        "    requests.request(method, f'{settings.PAYMENTS}/{path}/{pk}')",
    )
    shop.start(OUTBOX | write_task(*body), relay="shop.relay")
    done, report = shop.prove()
    assert done.returncode == Exit.MET, done.stdout + done.stderr
    (row,) = (row for row in report.crashes if row.point.step == "effect")
    assert (row.point.effect.occurrence, row.outcome, row.is_compared) == (3, "ran_twice", True)


# It charges only the orders that were confirmed, so it repairs a task's second gap and not its first.
PARTIAL_SWEEPER = """
import time, django
django.setup()
from datetime import timedelta
from django.utils.timezone import now
from shop.models import Order
from shop.payments import charge
while not time.sleep(0.2):
    for order in Order.objects.filter(is_confirmed=True, changed__lt=now() - timedelta(seconds=5)).exclude(email=""):
        charge(order)
        Order.objects.filter(pk=order.pk).update(email="")
"""


def test_a_sweeper_that_ignores_the_first_crash_is_still_found_for_the_later_ones(shop):
    body = (
        "if not Award.objects.get_or_create(order=order)[1]: return",
        "order.is_confirmed = True; order.save()",
        *CHARGE,
        "Order.objects.filter(pk=pk).update(email='')",
    )
    shop.start(ON_COMMIT | STEPS | write_task(*body) | {"relay": PARTIAL_SWEEPER}, relay="shop.relay")
    done, report = shop.prove("--task", "shop.tasks.fulfil")
    is_lost = [row.outcome == "lost" for row in report.crashes if row.point.step == "effect"]
    assert is_lost == [True, False, False], done.stdout + done.stderr


def test_an_early_error_that_breaks_the_worker_does_not_cost_its_crashes(shop):
    body = (
        "assert not BROKEN.value",
        "try: Award.objects.get_or_create(order=order)",
        "except Exception: BROKEN.value = 1; raise",
    )
    shop.start(ON_COMMIT | write_task(*body, rest="import multiprocessing\nBROKEN = multiprocessing.RawValue('b')"))
    done, report = shop.prove("--errors", "--task", "shop.tasks.fulfil")
    assert [bool(row.point.fault) for row in report.crashes if row.breaks_later_requests] == [True], done.stdout
    assert any(row.point.trial.spec.needs_restart and row.was_made for row in report.crashes), done.stdout


def test_a_late_error_that_breaks_the_worker_does_not_end_the_proof(shop):
    body = (
        "assert not BROKEN.value",
        "try: Award.objects.get_or_create(order=order)",
        "except Exception: BROKEN.value = 1; raise",
        "order.is_confirmed = True; order.save()",
        "from django.core.mail import send_mail",
        "send_mail(f'Order {pk}', '', 'shop@example.test', [order.email])",
    )
    shop.start(ON_COMMIT | write_task(*body, rest="import multiprocessing\nBROKEN = multiprocessing.RawValue('b')"))
    done, report = shop.prove("--errors", "--severity", "high", "--task", "shop.tasks.fulfil")
    assert any(row.breaks_later_requests for row in report.crashes[:-1]), done.stdout
    assert "application_broken" not in [note.code for note in report.notes]
