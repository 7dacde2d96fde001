"""What the journal has of a Celery application, over real brokers, for each pool and each way to switch it on."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from celery_accounting.event import Event
from experimento.supervision import broker as embedded
from tests.support.accounted import environment, events, produce, worker
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import free_port, wait_until

pytestmark = pytest.mark.extended
APP = "tests.support.accounted_app"
LOADER = "celery_accounting.loader:Loader"

ENDS = {  # of a task: what the journal has of it, and a detail
    "succeed": ("published received started finished", ""),
    "fail": ("published received started failed", "ValueError: a secret in three parts"),
    "try_again": ("published received started published retried received started finished", "ValueError: once"),
    "ignore": ("published received started finished", ""),
    "replace_itself": ("published received started published finished received started finished", "replaced"),
    "reject": ("published received started rejected", "Reject: no"),
    "requeue_early": ("published received started rejected", "not requeued: acknowledged before"),
    "requeue_late": ("published received started rejected received started finished", "requeue"),
    "expired": ("published expires revoked", "expired"),
    "revoked": ("published revoked", "revoked"),
    "unregistered": ("published rejected", "not registered"),
    "malformed": ("published rejected", "InvalidTaskError"),
    "leave": ("published received started failed", "SystemExit: 3"),
    "take_long": ("published received started failed", "Time"),  # Timeout or TimeLimitExceeded
    "be_killed": ("published received started failed", "WorkerLostError"),
}


@pytest.fixture
def redis_url(tmp_path: Path) -> Iterator[str]:
    """A broker as applications know it: behind a port."""
    process = BrokerProcess(embedded.prepare(tmp_path, free_port()))
    try:
        process.start()
        yield process.broker.tcp_url
    finally:
        process.kill()


def by_task(journal: Path) -> dict[str, list[Event]]:
    found = defaultdict(list)
    for event in events(journal):
        found[event.task].append(event)
    return found


def kinds(of: list[Event]) -> list[str]:
    """Return what happened to a task; a failure once, which Celery tells up to three times."""
    failed = [event.kind for event in of if event.kind == "failed"]
    return sorted([event.kind for event in of if event.kind != "failed"] + failed[:1])


def assert_soon[T](found: Callable[[], T], expected: T) -> None:
    """Wait for it; if it does not come, say what there is instead."""
    with suppress(AssertionError):
        wait_until(lambda: found() == expected, timeout=15)
    assert found() == expected


@pytest.mark.parametrize(
    ("pool", "more"),
    [("prefork", ["take_long", "be_killed"]), ("threads", []), ("solo", []), ("gevent", ["take_long"])],
)
def test_each_end_of_a_task_is_told(pool: str, more: list[str], redis_url: str, tmp_path: Path) -> None:
    variables = environment(tmp_path, BROKER_URL=redis_url, RESULT_BACKEND=redis_url, CELERY_LOADER=LOADER)
    with worker(APP, variables, "-P", pool, output=tmp_path / "worker.txt"):
        ids = produce(f"from {APP} import *\nend_in_every_way(*{more})", variables, tmp_path)
        expected = {name: sorted(ENDS[name][0].split()) for name in ids}
        assert_soon(lambda: {name: kinds(by_task(tmp_path / "journal")[task]) for name, task in ids.items()}, expected)
    found = by_task(tmp_path / "journal")
    details = {name: [event.detail for event in found[task]] for name, task in ids.items()}
    assert [name for name in ids if not any(each.startswith(ENDS[name][1]) for each in details[name])] == []


def runs_by_request(journal: Path) -> Counter[str]:
    """Count the runs that ended, by the request that they or the tasks before them belong to."""
    found = events(journal)
    requests = {event.task: event.request for event in found if event.request}
    parents = {event.task: event.parent for event in found if event.parent}

    def request(task: str) -> str:
        return requests.get(task) or request(parents[task])

    return Counter(request(event.task) for event in found if event.kind in {"finished", "failed", "retried"})


def test_each_run_belongs_to_its_request_whatever_way_it_was_called(redis_url: str, tmp_path: Path) -> None:
    """Switched on by the application itself, as the loader does above."""
    (tmp_path / "shop.py").write_text(f"import celery_accounting\ncelery_accounting.install()\nfrom {APP} import *\n")
    variables = environment(tmp_path, BROKER_URL=redis_url, RESULT_BACKEND=redis_url)
    with worker("shop:app", variables, output=tmp_path / "worker.txt"):
        runs = produce("from shop import *\ncall_in_every_way()", variables, tmp_path)
        assert_soon(lambda: runs_by_request(tmp_path / "journal"), Counter(runs))


PUBLISH = "import celery\ncelery.Celery(broker='memory://').send_task('pack', queue='orders').id"


@pytest.mark.parametrize(
    ("variables", "code"),
    [
        ({"CELERY_LOADER": LOADER}, PUBLISH),
        ({"CELERY_LOADER": LOADER}, f"import celery_accounting\ncelery_accounting.install()\n{PUBLISH}"),  # heard once
        ({"CELERY_LOADER": LOADER}, "import celery\ncelery.current_app.send_task('pack').id"),  # celeryconfig.py only
    ],
)
def test_a_process_that_only_publishes_is_heard(variables: dict[str, str], code: str, tmp_path: Path) -> None:
    (tmp_path / "celeryconfig.py").write_text("broker_url = 'memory://'\ntask_default_queue = 'orders'\n")
    task = produce(code, environment(tmp_path, **variables), tmp_path)
    (event,) = events(tmp_path / "journal")
    assert event[4:] == ("published", task, task, "", task, "pack", "orders")


def test_a_call_without_a_message_is_no_event(tmp_path: Path) -> None:
    """As in the tests of an application that sets `task_always_eager`."""
    code = f"from {APP} import *\n[task.apply().state for task in (succeed, fail, try_again, reject, ignore)]"
    variables = environment(tmp_path, BROKER_URL="memory://", CELERY_LOADER=LOADER)
    assert produce(code, variables, tmp_path) == ["SUCCESS", "FAILURE", "SUCCESS", "REJECTED", "IGNORED"]
    assert not (tmp_path / "journal").exists()


def test_rabbitmq_and_its_own_way_to_delay_a_message(rabbitmq_url: str, tmp_path: Path) -> None:
    quorum = "app.conf.update(task_default_queue_type='quorum', task_default_exchange_type='topic')"
    (tmp_path / "shop.py").write_text(f"from {APP} import *\n{quorum}\n")
    variables = environment(tmp_path, BROKER_URL=rabbitmq_url, CELERY_LOADER=LOADER)
    with worker("shop:app", variables, "-P", "threads", output=tmp_path / "worker.txt"):
        code = "from shop import *\nchain(succeed.si(), succeed.si().set(countdown=1)).delay().id"
        request = produce(code, variables, tmp_path)
        assert_soon(lambda: runs_by_request(tmp_path / "journal"), Counter({request: 2}))
    queues = {event.detail for event in events(tmp_path / "journal") if event.kind in {"published", "received"}}
    assert queues == {"celery"}
