"""Another application's broker is reached in every form that kombu takes, and a wrong place is never a loss."""

import json
import socket
from urllib.parse import quote

import pytest
from click.testing import CliRunner
from kombu import Connection, Queue

from comun import store
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import resolve_direct_url
from comun.errors import ConfigurationError, StoreUnavailable
from experimento.account import collect
from experimento.account.brokers import snapshot as broker
from experimento.cli import init
from experimento.exits import Exit
from experimento.journal.tasks import Stage
from experimento.runs.records import RequestOutcome
from experimento.system.reading import read_system
from experimento.workload.client import send_one_request
from experimento.workload.load import ClosedModel, LoadGenerator
from experimento.workload.transports.publisher import NotPublished, TaskPublisher
from tests.support import tls
from tests.support.accounted import environment, worker
from tests.support.evidence import DONE, SENT, declare, run_account, send, write_experiment, write_journal
from tests.support.rabbitmq import rabbitmq
from tests.support.servers import redis_server
from tests.support.stub import serving
from tests.support.waiting import free_port, wait_until

PASSWORD = "p/a@s;s#?"  # noqa: S105 - with every sign that an address must encode
LOGIN = f":{quote(PASSWORD, safe='')}@"


@pytest.fixture(autouse=True)
def _short_pause(monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """One Redis behind a port, a socket, TLS and a sentinel with its own password; the words of their addresses."""
    folder = tmp_path_factory.mktemp("redis")
    certificate, key = tls.certificate(folder)
    with redis_server(folder, "--requirepass", PASSWORD, "--unixsocket", str(folder / "s")) as port:
        (folder / "sentinel.conf").write_text(
            f'requirepass watch\nsentinel monitor main 127.0.0.1 {port} 1\nsentinel auth-pass main "{PASSWORD}"\n'
        )
        with (
            redis_server(folder, str(folder / "sentinel.conf"), "--sentinel") as sentinel,
            tls.ended_here(certificate, key, port) as secure,
        ):
            hosts = {"tcp": port, "tls": secure, "sentinel": sentinel, "dead": free_port()}
            yield {name: f"{LOGIN}127.0.0.1:{number}" for name, number in hosts.items()} | {
                "socket": f"{LOGIN}{folder}/s",
                "ca": str(certificate),
                "dead_port": hosts["dead"],
            }


@pytest.fixture
def server(servers):
    """The address of the emptied Redis, without a database number."""
    url = f"redis://{servers['tcp']}"
    store.command(url, "FLUSHALL")
    return url


def put_task(folder, app):
    return read_system(write_experiment(folder, f"[put]\ntask = 'shop.pay'\n[app]\n{app}"), {}.get)


SENTINEL = "transport_options = { master_name = 'main', sentinel_kwargs = { password = 'watch' } }"


@pytest.mark.parametrize(
    ("url", "settings"),
    [
        ("redis://{tcp}/2", ""),
        ("redis://{tcp}?db=2&socket_timeout=5", ""),  # redis-py's spelling
        ("redis+socket://{socket}?virtual_host=2", ""),
        ("unix://{socket}?db=2", ""),
        ("rediss://{tls}/2?ssl_cert_reqs=CERT_REQUIRED&ssl_ca_certs={ca}", ""),
        ("rediss://{tls}/2?ssl_cert_reqs=required&ssl_ca_certs={ca}&ssl_check_hostname=false", ""),
        ("rediss://{tls}/2?ssl_cert_reqs=CERT_NONE", ""),
        ("rediss://{tls}/2", ""),
        ("redis://{tls}/2", "ssl = { ssl_cert_reqs = 'CERT_REQUIRED', ssl_ca_certs = 'CA' }"),
        ("redis://{dead}/2;redis://{tcp}/2", ""),
        ("sentinel://{dead}/2;sentinel://{sentinel}/2", SENTINEL),
        ("sentinel://{sentinel},127.0.0.1:{dead_port}/2?primary=main&sentinel_password=watch", ""),  # the suite's
    ],
)
def test_every_redis_form_is_published_to_read_and_resolved_for_faults(url, settings, servers, server, tmp_path):
    declare(f"{server}/2", global_keyprefix="shop:")
    app = f"broker = '{url.format(**servers)}'\nprefix = 'shop:'\n{settings.replace('CA', servers['ca'])}"
    system = put_task(tmp_path, app)
    record, _body = send_one_request(system)
    assert record.outcome is RequestOutcome.ACCEPTED, record.reason
    held = broker.read_snapshot(system.broker, ["celery"])
    assert (held.ids, held.doubts) == ({record.id: Stage.QUEUED}, ())
    assert store.command(resolve_direct_url(system.broker), "LLEN", "shop:celery") == 1


@pytest.mark.parametrize(
    ("url", "error", "cause"),
    [
        ("rediss://{tls}/0?ssl_cert_reqs=CERT_REQUIRED", StoreUnavailable, "fallo de TLS"),
        ("rediss://{tls}/0?ssl_cert_reqs=sure", ConfigurationError, "ssl_cert_reqs debe ser"),
        ("rediss://{tls}/0?ssl_nothing=1", ConfigurationError, "ssl_nothing"),
        ("redis://{tcp}/99", StoreUnavailable, "ninguna base de datos con ese número"),
        ("redis://{tcp}/first", ConfigurationError, "kombu rechaza"),
        ("redis://{tcp}/0?colour=red", ConfigurationError, "una opción que kombu no conoce"),
        ("redis://:hidden/word@127.0.0.1:1/0", ConfigurationError, "%2F"),
        ("redis://{dead}/0;redis://{dead}/1", StoreUnavailable, "nadie escucha"),
        ("sentinel://{sentinel}/0?sentinel_password=watch", StoreUnavailable, "master_name"),
    ],
)
def test_a_bad_address_names_its_cause_and_no_password(url, error, cause, servers):
    with pytest.raises(error, match=cause) as caught:
        broker.read_snapshot(url.format(**servers), ["celery"])
    assert not any(secret in str(caught.value) for secret in ("hidden", PASSWORD, LOGIN))


@pytest.mark.parametrize(
    ("database", "prefix", "typed", "cause"),
    [
        (0, "shop:", [], "bajo el prefijo «shop:»"),
        (0, "", ["--prefix", "shop:"], "sin el prefijo «shop:»"),
        (3, "", [], "en la base de datos 3, no en la 0"),
        (3, "shop:", [], "en la base de datos 3, no en la 0, bajo el prefijo «shop:»"),
    ],
)
@pytest.mark.parametrize("is_shared", [False, True], ids=["alone", "beside another application"])
def test_a_wrong_prefix_or_database_is_named_and_loses_nothing(
    *, database, prefix, typed, cause, is_shared, server, tmp_path
):
    send(f"{server}/{database}", "waits", global_keyprefix=prefix)
    if is_shared:
        declare(f"{server}/0", global_keyprefix="".join(typed[1:]))
    journal = write_journal(tmp_path, good=DONE, waits=SENT)
    code, output, fates = run_account(tmp_path, journal, "--broker", f"{server}/0", *typed)
    assert (code, fates) == (Exit.INCONCLUSIVE, {"done": 1, "incomplete": 1})
    assert cause in output
    code, _output, fates = run_account(tmp_path, journal, "--broker", f"{server}/{database}", "--prefix", prefix)
    assert (code, fates) == (Exit.INCONCLUSIVE, {"done": 1, "under_way": 1})


def test_a_message_is_lost_only_on_a_server_that_the_application_uses(server, tmp_path):
    journal = write_journal(tmp_path, good=DONE, gone=SENT)
    code, output, _fates = run_account(tmp_path, journal, "--broker", server)
    assert code == Exit.INCONCLUSIVE
    assert "ninguna clave _kombu.binding.* de «celery»" in output
    declare(server)
    send(f"{server}/5", "of another application")
    assert run_account(tmp_path, journal, "--broker", server)[::2] == (Exit.BROKEN, {"done": 1, "lost": 1})


def test_publishing_to_a_wrong_place_does_not_make_it_look_right(server, tmp_path):
    declare(server, global_keyprefix="shop:")
    system = put_task(tmp_path, f"broker = '{server}'")
    assert send_one_request(system)[0].outcome is RequestOutcome.ACCEPTED
    assert "«shop:»" in broker.read_snapshot(system.broker, ["celery"]).doubts[0].reason


@pytest.mark.parametrize("separator", ["|", "__", ":", "-"])
def test_the_priority_separator_is_learned_from_the_bindings(separator, server):
    send(server, "urgent", priority=5, sep=separator, priority_steps=list(range(10)))
    store.command(server, "SET", "celery:1", "the application's own key")
    held = broker.read_snapshot(server, ["celery"])
    assert (held.ids, held.doubts) == ({"urgent": Stage.QUEUED}, ())


def test_transport_options_name_the_hash_of_unacknowledged_messages(server, tmp_path):
    declare(server)
    store.command(server, "HSET", "mine", "tag", '[{"headers": {"id": "taken"}}, "", "celery"]')
    journal = write_journal(tmp_path, good=DONE, taken=SENT)
    options = json.dumps({"unacked_key": "mine"})
    assert run_account(tmp_path, journal, "--broker", server, "--transport-options", options)[2]["under_way"] == 1


def test_every_server_of_a_failover_list_is_read(server, tmp_path):
    send(server, "on the second")
    with redis_server(tmp_path) as port:
        held = broker.read_snapshot(f"redis://127.0.0.1:{port};{server}", ["celery"])
    assert (held.ids, held.doubts) == ({"on the second": Stage.QUEUED}, ())


def test_a_published_task_that_no_journal_knows_yet_is_under_way(server, tmp_path, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", "redis://127.0.0.1:1/0")  # Celery prefers it to any argument
    system = put_task(tmp_path, f"broker = '{server}'")
    system.file.write_text(system.file.read_text().replace("[app]", "queue = 'orders'\n[app]"))
    (tmp_path / "ids").write_text(send_one_request(read_system(system.file, {}.get))[0].id)
    write_journal(tmp_path, good=DONE)
    assert run_account(tmp_path, "--experiment", system.file, "--ids", tmp_path / "ids")[2] == {"under_way": 1}


@pytest.mark.extended
def test_init_finds_workers_under_a_prefix_and_names_a_forgotten_one(server, tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(
        f"from celery import Celery\napp = Celery(broker='{server}')\n"
        "app.conf.broker_transport_options = {'global_keyprefix': 'shop:'}\n"
    )
    with (
        worker("shop", environment(tmp_path, BROKER_URL=server), "-P", "solo", output=tmp_path / "worker.txt"),
        serving() as web,
    ):
        wait_until(lambda: "ready." in (tmp_path / "worker.txt").read_text(), timeout=30)
        monkeypatch.setenv("CELERY_BROKER_URL", "redis://127.0.0.1:1/0")
        words = [web.url, "--broker", server, "--out"]
        assert "bajo el prefijo «shop:»" in CliRunner().invoke(init.command, [*words, tmp_path / "a"]).output
        output = CliRunner().invoke(init.command, [*words, tmp_path / "b", "--prefix", "shop:"]).output
    assert "pip install" in output  # the worker keeps no journal
    assert 'transport_options = { global_keyprefix = "shop:" }' in (tmp_path / "b").read_text()
    assert len(read_system(tmp_path / "b", {}.get).tables.process) == 1


@pytest.fixture(scope="module")
def rabbit(tmp_path_factory):
    with rabbitmq(tmp_path_factory.mktemp("rabbitmq")) as server:
        yield server.url


def declare_queue(url, name, **arguments):
    with Connection(url) as connection:
        Queue(name, queue_arguments=arguments)(connection.default_channel).declare()


def put_ten(folder, url, queue):
    text = f"[put]\ntask = 'shop.pay'\nqueue = '{queue}'\n[app]\nbroker = '{url}'"
    records = []
    LoadGenerator(read_system(write_experiment(folder, text), {}.get), ClosedModel(2, 5, 0), timeout=60).run(
        records.extend
    )
    return records


@pytest.mark.extended
@pytest.mark.parametrize(
    ("queue", "arguments"), [("quorum", {"x-queue-type": "quorum"}), ("priority", {"x-max-priority": 9}), ("new", None)]
)
def test_a_task_is_published_to_a_queue_of_any_type(queue, arguments, rabbit, tmp_path):
    if arguments:
        declare_queue(rabbit, queue, **arguments)
    assert [record.outcome for record in put_ten(tmp_path, rabbit, queue)] == [RequestOutcome.ACCEPTED] * 10
    wait_until(lambda: broker.read_snapshot(rabbit, [queue]).counts == {queue: 10}, timeout=30)


@pytest.mark.extended
def test_a_task_that_rabbitmq_does_not_confirm_is_not_accepted(rabbit, tmp_path):
    declare_queue(rabbit, "full", **{"x-max-length": 4, "x-overflow": "reject-publish"})
    refused = [record for record in put_ten(tmp_path, rabbit, "full") if record.outcome is not RequestOutcome.ACCEPTED]
    assert len(refused) == 6
    assert all("nack" in record.reason for record in refused)


@pytest.mark.extended
def test_every_amqp_form_is_read(rabbit, tmp_path):
    declare_queue(rabbit, "forms")
    certificate, key = tls.certificate(tmp_path)
    with tls.ended_here(certificate, key, Connection(rabbit).port) as port:
        secure = f"amqps://guest:guest@127.0.0.1:{port}/%2F"
        for address in (
            BrokerAddress(f"py{rabbit}?heartbeat=30"),
            BrokerAddress(f"amqp://127.0.0.1:{free_port()}//;{rabbit}"),
            BrokerAddress(f"{secure}?ssl_cert_reqs=CERT_NONE"),
            BrokerAddress(secure, tls={"cert_reqs": "CERT_REQUIRED", "ca_certs": str(certificate)}),
        ):
            held = broker.read_snapshot(address, ["forms"])
            assert (held.counts, held.doubts) == ({"forms": 0}, ())
        with pytest.raises(StoreUnavailable, match="fallo de TLS"):
            broker.read_snapshot(secure, ["forms"])


@pytest.mark.extended
def test_a_wrong_vhost_or_password_is_named_and_loses_nothing(rabbit, tmp_path):
    journal = write_journal(tmp_path, good=DONE, waits=SENT)
    code, output, fates = run_account(tmp_path, journal, "--broker", rabbit)
    assert (code, fates) == (Exit.INCONCLUSIVE, {"done": 1, "incomplete": 1})
    assert "el vhost «/» del broker no tiene la cola «celery»" in output
    with pytest.raises(ConfigurationError, match="el vhost no existe"):
        broker.read_snapshot(f"{rabbit[:-1]}other", ["celery"])
    with pytest.raises(ConfigurationError, match="contraseña"):
        broker.read_snapshot(rabbit.replace(":guest", ":wrong"), ["celery"])
    with pytest.raises(ConfigurationError, match="--prefix solo vale para Redis"):
        run_account(tmp_path, journal, "--broker", rabbit, "--prefix", "shop:")


@pytest.mark.extended
def test_a_queue_without_the_live_workers_consumer_is_a_namesake(rabbit, tmp_path, monkeypatch):
    """The worker of the journal consumes from another vhost or server, where the message may wait."""
    declare_queue(rabbit, "stale")
    journal = write_journal(tmp_path, good=DONE, waits=SENT)
    lines = (journal / "host.1.tsv").read_text().replace("celery", "stale")
    (journal / "host.1.tsv").write_text(lines)
    monkeypatch.setattr(collect.socket, "gethostname", lambda: "host")
    monkeypatch.setattr(collect, "is_running", lambda _process: True)
    code, output, fates = run_account(tmp_path, journal, "--broker", rabbit)
    assert (code, fates) == (Exit.INCONCLUSIVE, {"done": 1, "incomplete": 1})
    assert "ningún trabajador consume «stale» en el vhost «/»" in output
    monkeypatch.setattr(collect, "is_running", lambda _process: False)
    assert run_account(tmp_path, journal, "--broker", rabbit)[0] == Exit.BROKEN


@pytest.mark.extended
def test_a_task_for_a_deleted_queue_is_not_accepted_and_a_closed_connection_is_replaced(rabbit):
    publisher = TaskPublisher(BrokerAddress(rabbit), "deleted")
    producer = publisher.acquire()
    publisher.publish(producer, "shop.pay", "first", [], {})
    assert publisher.acquire() is producer
    with Connection(rabbit) as connection:
        connection.default_channel.queue_delete("deleted")
    with pytest.raises(NotPublished):
        publisher.publish(producer, "shop.pay", "second", [], {})
    producer = publisher.acquire()
    publisher.publish(producer, "shop.pay", "third", [], {})
    producer.connection.connection.sock.shutdown(socket.SHUT_RDWR)
    publisher.publish(publisher.acquire(), "shop.pay", "fourth", [], {})
    publisher.close()
    assert broker.read_snapshot(rabbit, ["deleted"]).counts == {"deleted": 2}


def test_of_several_applications_the_one_with_the_given_prefix_is_named(server):
    declare(f"{server}/1")
    declare(f"{server}/2", global_keyprefix="shop:")
    address = BrokerAddress(f"{server}/5", {"global_keyprefix": "shop:"})
    (doubt,) = broker.read_snapshot(address, ["celery"]).doubts
    assert doubt.reason.endswith("en la base de datos 2, no en la 5")
