"""Contract tests for the private and undocumented names listed in decision 0001."""

import ast
import inspect
from importlib import import_module

import amqp
import pytest
import redis
from amqp.method_framing import frame_handler
from celery.worker import state
from celery.worker.consumer import Consumer
from celery.worker.control import Panel
from kombu.asynchronous import Hub
from kombu.serialization import loads
from kombu.transport import redis as kombu_redis
from kombu.transport import virtual
from kombu.transport.native_delayed_delivery import MAX_LEVEL, level_name
from kombu.utils.limits import TokenBucket
from kombu.utils.url import parse_ssl_cert_reqs
from redis.client import NEVER_DECODE
from redis.connection import URL_QUERY_ARGUMENT_PARSERS

from comun.installation import ROOT
from comun.messaging.envelope import AS_IT_IS

RECORD = ROOT / "docs" / "decisions" / "0001-libraries.md"
INVENTORY = RECORD.read_text().partition("\n## Private APIs\n")[2].partition("\n## ")[0]


@pytest.mark.parametrize(
    "name",
    [
        *(f"messaging.{name}" for name in ("bus", "celery_app", "rabbitmq", "remote_control", "redis_transport")),
        "store.script",
        "store.sentinel",
    ],
)
def test_every_private_name_of_a_library_is_in_the_inventory(name):
    module = import_module(f"comun.{name}")
    used = {
        node.attr
        for node in ast.walk(ast.parse(inspect.getsource(module)))
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) != "self"
    }
    for _, kind in inspect.getmembers(module, inspect.isclass):
        if kind.__module__ == module.__name__:
            foreign = [base for base in kind.__mro__ if base.__module__.split(".")[0] in ("amqp", "celery", "kombu")]
            source = inspect.getsource(kind)
            used |= {each for base in foreign for each in vars(base) if f"{each}" in source.replace(".", " ").split()}
            used |= {each for base in foreign for each in vars(base) if f"{each}(" in source}
    private = {each for each in used if each.startswith("_") and not each.startswith("__")}
    assert {each for each in private if f"{each}`" not in INVENTORY} == set()


@pytest.mark.parametrize(
    ("caller", "text"),
    [
        # kombu's poller asks for a message and reads the reply through the two methods that the suite replaces.
        (kombu_redis.MultiChannelPoller, "if not channel._in_poll:  # send BRPOP\n            channel._brpop_start()"),
        (kombu_redis.Channel.__init__, "'BRPOP': self._brpop_read"),
        (kombu_redis.MultiChannelPoller.maybe_check_brpop_health, "now - channel._brpop_sent_at"),
        (kombu_redis.Channel._brpop_read, "self.connection._deliver(loads(bytes_to_str(item)), dest)"),
        (kombu_redis.Channel._q_for_pri, 'f"{queue}{self.sep}{pri}"'),
        (kombu_redis.Channel._receive_one, "payload = self._handle_message(c, response)"),
        (kombu_redis.Channel._receive_one, "if payload['data']:"),
        (virtual.Channel.__init__, "in self.from_transport_options"),
        (Consumer.connection_for_read, "self.ensure_connected("),
        (Consumer.ensure_connected, "conn.ensure_connection("),
        (Consumer.start, "self.restart_count += 1"),
        (Consumer.create_task_handler, "on_unknown_task(None, message, exc)"),
        (Consumer.create_task_handler, "on_invalid_task(payload, message, exc)"),
        (Consumer.reset_rate_limits, "self.task_buckets.update("),
        (import_module("celery.worker.loops").asynloop, "obj.create_task_handler()"),
        (import_module("celery.worker.loops").synloop, "obj.create_task_handler()"),
        (frame_handler, "msg.inbound_header(buf)"),
        (
            redis.SSLConnection._wrap_socket_with_ssl,
            "get_shared_ssl_context(\n                self._build_ssl_context,",
        ),
        (amqp.transport.SSLTransport._wrap_socket, "self._wrap_socket_sni(sock, **sslopts)"),
        (redis.Redis.parse_response, "NEVER_DECODE in options"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_library_still_calls_the_hook(caller, text):
    assert text in inspect.getsource(caller)


def test_kombu_passes_a_decoded_body_through_untouched():
    body = [[1], {}, {}]
    assert loads(body, AS_IT_IS["content-type"], AS_IT_IS["content-encoding"], accept={"application/json"}) is body


def test_the_workers_state_tracks_a_request_from_reserved_to_ready():
    request = type("Request", (), {"id": "contract", "name": "contract"})()
    state.task_reserved(request)
    state.task_accepted(request)
    assert request in state.reserved_requests & state.active_requests
    assert state.total_count.pop("contract") == 1
    state.task_ready(request)
    assert request not in state.reserved_requests | state.active_requests
    assert state.maybe_shutdown() is None


def test_the_read_only_commands_are_those_that_were_reviewed():
    assert {name for name, command in Panel.meta.items() if command.type == "inspect"} == {
        *("active", "active_queues", "clock", "conf", "hello", "memdump", "memsample", "objgraph", "ping"),
        *("query_task", "registered", "report", "reserved", "revoked", "scheduled", "stats"),
    }


def test_a_token_bucket_shows_its_waiting_tasks():
    bucket = TokenBucket(1)
    bucket.add("task")
    assert list(bucket.contents) == ["task"]


def test_the_event_loop_and_the_amqp_connection_take_the_hooks():
    assert "callback" in inspect.signature(Hub.call_soon).parameters
    assert "frame_handler" in inspect.signature(amqp.Connection).parameters


def test_a_pipeline_shows_its_commands_and_their_options():
    pipe = redis.Redis().pipeline()
    pipe.execute_command("GET", "key", **{NEVER_DECODE: []})
    assert pipe.command_stack == [(("GET", "key"), {NEVER_DECODE: []})]


def test_the_names_that_read_an_applications_broker_url_and_delay_queues():
    assert "socket_timeout" in URL_QUERY_ARGUMENT_PARSERS
    assert {"master_name", "global_keyprefix"} <= set(kombu_redis.SentinelChannel.from_transport_options)
    assert parse_ssl_cert_reqs("CERT_NONE") == 0
    assert level_name(MAX_LEVEL) == "celery_delayed_27"
