"""`account` over a real application: what is planted is found by its id, and nothing is invented."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.account_kills import run_with_kills
from experimento.account.brokers import snapshot as broker
from experimento.account.collect import AccountQuery, wait_for_account
from experimento.account.outcomes import Account, Ending, Outcome, Reason
from experimento.account.witnesses.lines import CommandWitness
from experimento.journal.reader import Journals
from experimento.journal.tasks import Stage
from experimento.supervision import broker as embedded
from tests.support.accounted import environment, produce, worker
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import free_port, wait_until

pytestmark = pytest.mark.extended
APP = """
import os
import celery_accounting
from celery import Celery

app = Celery("defects", broker=os.environ["BROKER_URL"])


@app.task
def take(order):
    if order == "forgotten":  # one in a hundred
        return
    queue = "nobody" if order == "misdirected" else "celery"
    for _ in range(2 if order == "repeated" else 1):
        ship.apply_async([order], queue=queue)


@app.task
def ship(order):
    try:
        if order == "swallowed":
            raise ValueError
        with open(os.environ["SHIPPED"], "a") as file:
            file.write(order + "\\n")
    except ValueError:
        pass


def put(orders):
    for order in orders:
        with celery_accounting.request(order):
            take.delay(order)
"""
LOADER = "celery_accounting.loader:Loader"
DEFECTS = ("forgotten", "misdirected", "repeated", "swallowed")


@pytest.fixture
def redis_process(tmp_path: Path) -> Iterator[BrokerProcess]:
    """A broker as applications know it: behind a port."""
    process = BrokerProcess(embedded.prepare(tmp_path, free_port()))
    process.start()
    yield process
    process.kill()


def looked(folder: Path, url: str, accepted: list[str] | None = None) -> Account:
    asked = AccountQuery(url, witness=CommandWitness(f"cat {folder}/shipped.txt"), accepted=accepted)
    journals = Journals((folder / "journal",))
    return wait_for_account(journals, asked)


def test_each_planted_defect_is_found_by_its_id_and_placed(redis_process: BrokerProcess, tmp_path: Path) -> None:
    (tmp_path / "defects.py").write_text(APP)
    url = redis_process.broker.tcp_url
    variables = environment(tmp_path, BROKER_URL=url, CELERY_LOADER=LOADER, SHIPPED=str(tmp_path / "shipped.txt"))
    good = [f"order-{number}" for number in range(100)]
    produce(f"from defects import *\nput({['drained', *good, *DEFECTS]})", variables, tmp_path)
    assert redis_process.client.rpop("celery")  # a consumer of somebody else's takes the oldest one
    with worker("defects", variables, output=tmp_path / "worker.txt"):
        wait_until(lambda: len(_lines(tmp_path / "shipped.txt")) == len(good) + 2, timeout=60)
        found = looked(tmp_path, url)
    assert found.endings.keys() == {"drained", *good, *DEFECTS}
    bad = {order: _named(ending, found) for order, ending in found.endings.items() if ending.fate is not Outcome.DONE}
    assert bad == {
        "drained": (Outcome.LOST, Stage.HANDED_OVER, "defects.take", ""),
        "forgotten": (Outcome.LOST, Reason.NO_EFFECT, "defects.take", "defects.ship"),
        "misdirected": (Outcome.UNDER_WAY, Stage.QUEUED, "defects.ship", ""),
        "repeated": (Outcome.EFFECT_TWICE, Reason.EFFECTS, "defects.take", ""),
        "swallowed": (Outcome.LOST, Reason.NO_EFFECT, "defects.ship", ""),
    }


def _lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def _named(ending: Ending, account: Account) -> tuple[Outcome, Stage | Reason, str, str]:
    return ending.fate, ending.cause, account.tasks[ending.task].name, ending.missing


def test_looks_at_a_sound_application_invent_nothing(redis_process: BrokerProcess, tmp_path: Path) -> None:
    """Each at another moment of the work: what is on its way between broker and worker is nowhere for a moment."""
    (tmp_path / "defects.py").write_text(APP)
    url = redis_process.broker.tcp_url
    variables = environment(tmp_path, BROKER_URL=url, CELERY_LOADER=LOADER, SHIPPED=str(tmp_path / "shipped.txt"))
    orders = [f"order-{number}" for number in range(1_000)]
    (tmp_path / "shipped.txt").touch()
    with worker("defects", variables, output=tmp_path / "worker.txt"):
        produce(f"from defects import *\nput({orders})", variables, tmp_path)
        for _ in range(20):
            found = looked(tmp_path, url)
            assert found.endings.keys() == set(orders)
            assert found.of(Outcome.DONE, Outcome.UNDER_WAY) == found.endings
        wait_until(lambda: len(_lines(tmp_path / "shipped.txt")) == len(orders), timeout=100)
        assert len(looked(tmp_path, url).of(Outcome.DONE)) == len(orders)


@pytest.mark.parametrize("setup", ["redis early prefork", "redis late threads"])
def test_the_account_agrees_with_the_applications_own_count_through_kills(setup: str) -> None:
    found = run_with_kills(setup, orders=60, kills=2, seed=1)
    assert found.wrong == {}
    assert len(found.account.endings) == 60


@pytest.mark.parametrize("priorities", ["{}", "{'priority_steps': list(range(10)), 'sep': ':'}"])
def test_reading_the_broker_changes_nothing_in_it(
    priorities: str, redis_process: BrokerProcess, tmp_path: Path
) -> None:
    client = redis_process.client
    (tmp_path / "celeryconfig.py").write_text(f"broker_transport_options = {priorities}\n")
    code = "import celery\nfor n in range(7): celery.current_app.send_task('do', priority=n)"
    variables = environment(tmp_path, CELERY_BROKER_URL=redis_process.broker.tcp_url)
    produce(f"{code}\nNone", variables, tmp_path)
    client.hset("unacked", "tag", '[{"headers": {"id": "taken"}}, "", "celery"]')
    client.lpush("celery", "no message", "[]", "7", '{"headers": null}')
    before = {key: client.dump(key) for key in client.scan_iter()}
    found = dict(broker.read_snapshot(redis_process.broker.tcp_url, ["celery"]).ids)
    assert found.pop("taken") is Stage.TAKEN
    assert list(found.values()) == [Stage.QUEUED] * 7
    assert {key: client.dump(key) for key in client.scan_iter()} == before


def test_what_a_rabbitmq_keeps_until_its_countdown_ends_is_under_way(rabbitmq_url: str, tmp_path: Path) -> None:
    variables = environment(tmp_path, BROKER_URL=rabbitmq_url, CELERY_LOADER=LOADER, SHIPPED=str(tmp_path / "shipped"))
    quorum = "app.conf.update(task_default_queue_type='quorum', task_default_exchange_type='topic')"
    (tmp_path / "defects.py").write_text(f"{APP}\n\n{quorum}\n")
    with worker("defects", variables, output=tmp_path / "worker.txt"):  # it makes the queues
        produce("from defects import *\nput(['now'])", variables, tmp_path)
        wait_until(lambda: _lines(tmp_path / "shipped") == ["now"], timeout=60)
        later = produce("from defects import *\ntake.apply_async(['later'], countdown=600).id", variables, tmp_path)
        found = wait_for_account(Journals((tmp_path / "journal",)), AccountQuery(rabbitmq_url))
    assert found.endings[later].fate is Outcome.UNDER_WAY
    assert found.endings["now"].fate is Outcome.DONE


def test_what_a_rabbitmq_dropped_because_it_had_expired_is_not_called_lost(rabbitmq_url: str, tmp_path: Path) -> None:
    variables = environment(tmp_path, BROKER_URL=rabbitmq_url, CELERY_LOADER=LOADER, SHIPPED=str(tmp_path / "shipped"))
    (tmp_path / "defects.py").write_text(APP)
    with worker("defects", variables, output=tmp_path / "worker.txt"):
        produce("from defects import *\nput(['now'])", variables, tmp_path)
        wait_until(lambda: _lines(tmp_path / "shipped") == ["now"], timeout=60)
    late = produce("from defects import *\ntake.apply_async(['late'], expires=0.1).id", variables, tmp_path)
    wait_until(lambda: not any(broker.read_snapshot(rabbitmq_url, ["celery"]).counts.values()), timeout=10)
    assert (
        wait_for_account(Journals((tmp_path / "journal",)), AccountQuery(rabbitmq_url)).endings[late].cause
        is Reason.EXPIRED
    )


def test_a_rabbitmq_only_counts(rabbitmq_url: str, tmp_path: Path) -> None:
    variables = environment(tmp_path, CELERY_BROKER_URL=rabbitmq_url)
    produce("import celery\nfor _ in range(3): celery.current_app.send_task('do')\nNone", variables, tmp_path)
    for _ in range(5):  # a message that was looked at five times would be gone from a queue with a delivery limit
        assert broker.read_snapshot(rabbitmq_url, ["celery", "none"]).counts == {"celery": 3, "none": 0}
