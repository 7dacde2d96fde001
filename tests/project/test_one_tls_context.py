"""Only `comun.tls.make_context` builds TLS contexts, in our code and in the libraries that connect for it."""

import ast
import importlib
import socket
import ssl

import amqp.transport
import pytest
import redis

from comun import tls
from comun.installation import ROOT

PACKAGES = (
    *("celery_proof", "comun", "experimento", "log_manager", "monitor", "observatorio"),
    *("plataforma_de_mensajes", "receptor_de_callcenter"),
)
BUILDERS = {"create_default_context", "SSLContext", "_create_unverified_context", "create_urllib3_context"}


def list_builders(path):
    """Yield the name of each top-level definition that calls a builder."""
    source = path.read_text()
    if not any(name in source for name in BUILDERS):
        return
    for definition in ast.parse(source).body:
        calls = [node for node in ast.walk(definition) if isinstance(node, ast.Call)]
        if any(ast.unparse(call.func).rpartition(".")[2] in BUILDERS for call in calls):
            yield f"{path.relative_to(ROOT).as_posix()}:{getattr(definition, 'name', '')}"


def test_no_other_function_builds_a_context():
    paths = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    builders = {name for path in paths if "tests" not in path.relative_to(ROOT).parts for name in list_builders(path)}
    assert builders == {"comun/tls.py:make_context", "comun/tls.py:read_chain_expiry"}  # which only decodes


class Built(Exception):
    """Raised in place of building a context."""


def wrap_for_redis(sock):
    importlib.import_module("comun.store")
    redis.SSLConnection(ssl_ciphers="unused")._wrap_socket_with_ssl(sock)


def wrap_for_rabbitmq(sock):
    importlib.import_module("comun.amqp_tls").share_contexts()
    amqp.transport.SSLTransport("127.0.0.1")._wrap_socket(sock, ciphers="unused")


def build_for_apprise(module):
    importlib.import_module("observatorio.watch.alerts.recipients")
    importlib.import_module(f"apprise.{module}").ssl.create_default_context(cafile="certifi's")


@pytest.mark.parametrize(
    "connect",
    [
        wrap_for_redis,
        wrap_for_rabbitmq,
        lambda sock: build_for_apprise("plugins.email.smtp"),
        lambda sock: build_for_apprise("utils.socket"),
    ],
)
def test_a_library_gets_its_context_from_that_function(monkeypatch, connect):
    def refuse(*_arguments):
        raise Built

    monkeypatch.setattr(tls, "make_context", refuse)
    with socket.socket() as sock, pytest.raises(Built):
        connect(sock)


def test_a_context_verifies_the_chain_and_the_name_but_is_not_strict():
    context = tls.load_broker_context(tls.TlsOptions())
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
