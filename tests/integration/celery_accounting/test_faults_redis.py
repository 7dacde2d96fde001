"""An injected error of Redis or of the broker is the one of a real cut, and the record lists what the server did."""

from contextlib import ExitStack
from urllib.parse import urlsplit

import kombu
import pytest

from tests.support import tls
from tests.support.effects_bench import open_bench, summarise
from tests.support.rabbitmq import virtual_host
from tests.support.store_faults import Case, cutting_proxy, install_packages

FAULTS = ["refused", "answer_lost"]
CLIENT = """
import asyncio, redis, redis.asyncio, redis.asyncio.retry, redis.backoff, redis.retry
def connect(module=redis):
    retry = module.retry.Retry(redis.backoff.NoBackoff(), 2)
    return module.Redis(host="127.0.0.1", port=PROXY, db=2, retry=retry, retry_on_error=[redis.ConnectionError])
client = connect()
def in_loop(call):
    async def main():
        async with connect(redis.asyncio) as client: return await call(client)
    return asyncio.run(main())
def increment_watched():
    with client.pipeline() as pipeline:
        pipeline.watch("n")
        pipeline.multi()
        return pipeline.incr("n").execute()
"""
INCREMENTS = [
    "client.incr('n')",
    "client.pipeline().incr('n').get('n').incr('n').execute()",
    "client.pipeline(transaction=False).incr('n').incr('n').execute()",
    "increment_watched()",
    "in_loop(lambda client: client.incr('n'))",
    "in_loop(lambda client: client.pipeline().incr('n').incr('n').execute())",
]


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("redis")) as bench:
        bench.start_worker("-P", "solo")
        yield bench


@pytest.fixture(scope="module")
def proxy(bench):
    with cutting_proxy(urlsplit(bench.constants["REDIS"]).port) as proxy:
        bench.constants["PROXY"] = proxy.port
        yield proxy


def make_case(bench, call, setup=CLIENT):
    return Case(bench, f"return attempt(lambda: {call})", setup, lambda: int(bench.redis.getdel("n") or 0))


@pytest.mark.parametrize("call", INCREMENTS)
@pytest.mark.parametrize("library", ["redis", pytest.param("valkey", marks=pytest.mark.extended)])
def test_each_attempt_fails_as_after_a_real_cut_and_counts_if_it_was_applied(bench, proxy, library, call):
    check_increments(make_case(bench, call, CLIENT.replace("redis", library)), proxy)


def check_increments(case, proxy):
    for fault in FAULTS:
        for is_permanent in (False, True):
            outcome = case.inject_like_proxy(proxy, b"INCR", fault, is_permanent=is_permanent)
            assert outcome.effects == case.clean.effects[:1] * outcome.stored


@pytest.mark.slow
@pytest.mark.parametrize(("version", "pool"), [(4, "solo"), (5, "threads"), (6, "prefork"), (7, "solo"), (8, "gevent")])
def test_other_clients_and_pools_fail_as_after_a_real_cut(tmp_path, version, pool):
    with open_bench(tmp_path) as bench, cutting_proxy(urlsplit(bench.constants["REDIS"]).port) as proxy:
        bench.constants["PROXY"] = proxy.port
        install_packages(bench, f"redis-{version}")
        bench.start_worker("-P", pool, "-c", "1")
        for call in INCREMENTS:
            check_increments(make_case(bench, call), proxy)
        case = Broker(bench, bench.variables["BROKER_URL"], proxy).make_case("publish()")
        outcome = case.inject_like_proxy(proxy, b"marked", "answer_lost")
        assert outcome.stored == len(outcome.effects) == 2


@pytest.mark.slow
def test_a_client_that_is_too_old_to_fail_is_named_with_its_version(tmp_path):
    with open_bench(tmp_path) as bench, cutting_proxy(urlsplit(bench.constants["REDIS"]).port) as proxy:
        install_packages(bench, "redis-3")
        bench.start_worker("-P", "solo")
        write = make_case(
            bench, "client.incr('n')", f"import redis\nclient = redis.from_url({bench.constants['REDIS']!r})"
        )
        publication = Broker(bench, bench.variables["BROKER_URL"], proxy).make_case("publish()")
        for case in (write, publication):
            assert case.inject("refused").stored == 1
            last_event = bench.read_fault_log()[-1]
            assert (last_event.kind, last_event.detail) == ("unsupported", "redis-py 3.5.3")


@pytest.mark.extended
@pytest.mark.parametrize("call", ["client.incr('n')", "in_loop(lambda client: client.incr('n'))"])
def test_an_encrypted_connection_is_cut_too(bench, proxy, tmp_path, call):
    certificate, key = tls.certificate(tmp_path)
    with tls.ended_here(certificate, key, proxy.target) as port:
        setup = CLIENT.replace("PROXY", f"{port}, ssl=True, ssl_ca_certs={str(certificate)!r}")
        outcome = make_case(bench, call, setup).inject("answer_lost", is_permanent=True)
    assert outcome.result[0].startswith("redis.exceptions.ConnectionError")
    assert outcome.stored == len(outcome.effects) == 3


@pytest.mark.usefixtures("proxy")
def test_the_retries_of_the_client_are_logged(bench):
    case = make_case(bench, "client.incr('n')")
    assert case.inject("answer_lost").log == ["injected", "passed"]
    assert case.inject("refused", is_permanent=True).log == ["injected"] * 3
    assert case.inject("unavailable").log == ["unsupported"]


@pytest.mark.parametrize(
    ("call", "answer"),
    [
        ("client.set('n', 1, nx=True, ex=600)", "None"),
        ("client.lock('n', timeout=600).acquire(blocking=False, token='1')", "False"),
    ],
)
def test_a_lock_that_the_lost_attempt_took_is_recorded_although_the_retry_is_denied(bench, proxy, call, answer):
    outcome = make_case(bench, call).inject_like_proxy(proxy, b"NX", "answer_lost")
    assert (outcome.result, outcome.stored) == (answer, 1)
    assert [(effect.action, effect.expiry) for effect in outcome.effects] == [("set", 600)]


def test_a_script_whose_answer_is_lost_runs_twice(bench, proxy):
    script = bench.redis.script_load("return redis.call('INCR', KEYS[1])")
    case = make_case(bench, f"client.evalsha({script!r}, 1, 'n')")
    outcome = case.inject_like_proxy(proxy, b"EVALSHA", "answer_lost")
    assert outcome.stored == len(outcome.effects) == 2


def test_a_lock_that_the_lost_attempt_released_is_released_once(bench, proxy):
    def drain():
        return bench.redis.set("held", "token", get=True)

    bench.redis.script_load(bench.redis.lock("held").LUA_RELEASE_SCRIPT)
    case = Case(bench, "return attempt(lambda: client.lock('held').do_release('token'))", CLIENT, drain)
    outcome = case.inject_like_proxy(proxy, b"EVALSHA", "answer_lost")
    assert "LockNotOwnedError" in outcome.result[0]
    assert (outcome.stored, summarise(outcome.effects)) == (None, "redis remove")


@pytest.mark.usefixtures("proxy")
def test_the_expiry_of_a_key_is_recorded_in_seconds(bench):
    expiries = {
        "client.set('k', 'EX')": 0,
        "client.set('k', 1, px=600_500)": 600.5,
        "client.execute_command('setex', 'k', b'700', 1)": 700,
        "client.expire('k', 800)": 800,
        "client.pexpire('k', 900_000)": 900,
        "client.getex('k', ex=1000)": 1000,
        "client.expireat('k', int(time.time()) + 100_000)": pytest.approx(100_000, rel=0.01),
        "client.expire('k', -1)": 0,
        "RedisCache(REDIS, {}).add('k', 1, 1100)": 1100,
        "(lock := client.lock('renewed', timeout=1200)).acquire()": 1200,
        "lock.reacquire()": 1200,
        "lock.extend(1300, replace_ttl=True)": 1300,
    }
    setup = f"{CLIENT}import time\nfrom django.core.cache.backends.redis import RedisCache"
    assert [effect.expiry for effect in bench.run("\n".join(expiries), setup)] == list(expiries.values())


PUBLISHER = """
import celery, kombu
app = celery.Celery(set_as_current=False)
app.conf.broker_write_url = BROKER  # the environment overrides `broker_url`
app.conf.broker_transport_options = {"confirm_publish": True}
def publish(word="marked", **options): app.send_task("other", [word], queue="idle", **options)
"""


class Broker:
    """A broker behind a proxy, with a queue that nobody consumes."""

    def __init__(self, bench, url, proxy):
        self.bench, self.url, self.proxy = bench, url, proxy

    def make_case(self, body, setup=PUBLISHER):
        self.bench.constants["BROKER"] = self.url.replace(str(self.proxy.target), str(self.proxy.port))
        return Case(self.bench, body, setup, self._drain)

    def _drain(self):
        with kombu.Connection(self.url) as connection:
            queue = kombu.Queue("idle", channel=connection.default_channel)
            queue.declare()
            return queue.purge()


RABBITMQ = pytest.param("rabbitmq", marks=pytest.mark.extended)


@pytest.fixture(scope="module", params=[RABBITMQ, "redis"])
def broker(request, bench):
    with ExitStack() as stack:
        url = bench.variables["BROKER_URL"]
        if request.param == "rabbitmq":
            url = stack.enter_context(virtual_host())
        yield Broker(bench, url, stack.enter_context(cutting_proxy(urlsplit(url).port)))


@pytest.mark.parametrize(("fault", "copies"), [("refused", 1), ("answer_lost", 2)])
def test_kombu_retries_a_single_fault(broker, fault, copies):
    case = broker.make_case("publish()")
    outcome = case.inject_like_proxy(broker.proxy, b"marked", fault)
    assert (outcome.stored, outcome.log) == (copies, ["injected", "passed"])
    assert outcome.effects == case.clean.effects * copies


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("retry", [True, False])
def test_a_permanent_fault_hits_only_its_line_and_the_pool_recovers(broker, fault, retry):
    case = broker.make_case(f"error = attempt(lambda: publish(retry={retry}))\npublish('later')\nreturn error")
    outcome = case.inject_like_proxy(broker.proxy, b"marked", fault, is_permanent=True)
    faulted, later = case.clean.effects
    assert outcome.result[0].startswith("kombu.exceptions.OperationalError")
    assert outcome.effects == [faulted] * (outcome.stored - 1) + [later]


def test_a_connection_that_also_consumes_is_never_cut(broker):
    body = """
        with app.connection_for_write() as connection, connection.Consumer(kombu.Queue("busy")):
            publish(connection=connection)
    """
    outcome = broker.make_case(body).inject("refused")
    assert (outcome.stored, outcome.log) == (1, ["unsupported"])


@pytest.mark.parametrize("broker", [RABBITMQ], indirect=True)
def test_rabbitmq_without_confirms_can_refuse_but_has_no_answer_to_lose(broker):
    # Another queue, since an unconfirmed message may arrive after the test.
    case = broker.make_case("publish()", PUBLISHER.replace(": True", ": False").replace("idle", "unconfirmed"))
    refused = case.inject("refused")
    assert (refused.log, refused.effects) == (["injected", "passed"], case.clean.effects)
    assert case.inject("answer_lost").log == ["unsupported"]
