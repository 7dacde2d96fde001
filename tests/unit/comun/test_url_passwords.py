"""A URL whose password has unescaped marks works, or is refused with the cause and without the password."""

import json
import re
from base64 import b64encode
from functools import partial
from pathlib import Path

import pytest

from comun.brokers.address import BrokerAddress
from comun.config import addresses
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.http.client import fetch, parse_url
from comun.http.network import proxy_for
from experimento.cli.options.system import choose_system
from experimento.discovery.curl import _parse_url
from experimento.sources.sql import list_rows
from experimento.supervision.target_checks import load_checked
from experimento.system.reading import parse_system
from experimento.system.suite import complete_status_url
from observatorio.watch.alerts import channels
from tests.support.raw_server import answering, response

UNUSABLE = [
    *("Zq7[Xw9]Kv3", "Zq7[Xw9", "Zq7\u2100Xw9"),  # `urlsplit` raises, and quotes them; U+2100 is `a/c` under NFKC
    *("Zq7#Xw9", "Zq7?Xw9", "Zq7/Xw9"),  # `.port` raises, and quotes them
    *("123#Xw9", "123?Xw9", "123/Xw9", "/Zq7/Xw9", "Zq7@Xw9/Kv3"),  # they parse, with another host
]


def load_target(key, url):
    text = f'[[target]]\nname = "a"\n{key} = {json.dumps(url)}'
    return load_checked(Settings(targets="targets.toml"), text=text).named("a")


def load_experiment(url):
    return parse_system(f'name = "a"\n[put]\nurl = {json.dumps(url)}', Path("experiment.toml"), {}.get)


READERS = {
    "redis queue": lambda rest: load_target("broker", f"redis://{rest}/0"),
    "rabbitmq queue": lambda rest: load_target("broker", f"amqp://{rest}//"),
    "failover queue": lambda rest: load_target("broker", f"redis://127.0.0.1:2/0;redis://{rest}/0"),
    "sentinel queue": lambda rest: load_target("broker", f"sentinel://127.0.0.1:2;sentinel://{rest}"),
    "http target": lambda rest: load_target("url", f"http://{rest}/health"),
    "redis target": lambda rest: load_target("url", f"redis://{rest}"),
    "redis": lambda rest: Settings.load({"BROKER_URL": f"redis://{rest}/0"}),
    "rabbitmq": lambda rest: Settings.load({"BROKER_URL": f"amqp://{rest}//"}),
    "sentinel": lambda rest: Settings.load({"STORE_URL": f"sentinel://{rest}/0"}),
    "socket": lambda rest: Settings.load({"STORE_URL": f"unix://{rest.removesuffix('127.0.0.1:1')}/run/socket"}),
    "webhook": lambda rest: Settings.load({"ALERT_WEBHOOK": f"http://{rest}/hook"}),
    "receptor": lambda rest: Settings.load({"RECEPTOR_MODEL": f"http://{rest}/"}),
    "put": lambda rest: load_experiment(f"http://{rest}/"),
    "app": lambda rest: BrokerAddress(f"redis://{rest}/0").connections(1),
    "curl": lambda rest: _parse_url([f"http://{rest}/"], has_globs=True),
    "--url": lambda rest: complete_status_url(f"http://{rest}"),
    "--url with a file": lambda rest: choose_system(load_experiment("http://a/"), f"http://{rest}/", Settings()),
}


def assert_refused_without_password(read, *arguments):
    with pytest.raises(ConfigurationError, match="%40") as refusal:
        read(*arguments)
    assert not re.search("zq7|xw9|kv3", str(refusal.value), re.IGNORECASE)


@pytest.mark.parametrize("password", UNUSABLE)
@pytest.mark.parametrize("reader", READERS)
def test_an_unusable_password_is_refused_with_the_escapes(reader, password):
    assert_refused_without_password(READERS[reader], f"user:{password}@127.0.0.1:1")


@pytest.mark.parametrize("password", ["Zq7%5BXw9%5D%23%2F", "Zq7@Xw9", "Zq7:Xw9", "Zq7ñXw9"])
@pytest.mark.parametrize("reader", sorted(READERS.keys() - {"sentinel", "socket"}))
def test_a_password_with_one_reading_is_accepted(reader, password):
    assert READERS[reader](f"user:{password}@127.0.0.1:1")


@pytest.mark.parametrize("password", [*UNUSABLE, "Zq7\\Xw9"])
def test_a_proxy_with_an_unusable_password_is_refused(monkeypatch, password):
    monkeypatch.setenv("http_proxy", f"http://user:{password}@127.0.0.1:1")
    assert_refused_without_password(proxy_for, "http", "service.invalid", 80)


@pytest.mark.parametrize("password", ["Zq7[Xw9]Kv3", "Zq7/Xw9", "Zq7\\Xw9"])
def test_the_http_client_does_not_quote_a_password(password):
    assert_refused_without_password(parse_url, f"http://user:{password}@127.0.0.1:1/")


@pytest.mark.parametrize("password", ["Zq7@Xw9", "Zq7@Xw9/Kv3"])
def test_an_at_sign_in_a_database_password_is_refused(password):
    assert_refused_without_password(
        partial(list_rows, during_load=False), f"postgresql://user:{password}@127.0.0.1:1/shop", "select 1", Path()
    )


@pytest.mark.parametrize(
    "url",
    [
        "http://web:8080/users/ana@example.org",
        "http://web:8080/@ana",
        "http://web:8080?to=ana@example.org",
        "https://user:secret@api.example:8443/ana@example.org",
        "http://[::1]:8080/ana@example.org",
        "redis://one:6379/0;redis://:secret@two:6379/0",
        "sentinel://:secret@one:26379;sentinel://:secret@two:26379",
        "amqp://user:secret@one;amqp://user:secret@two",
        "redis://one:6379/0?password=a@b",
    ],
)
def test_an_at_sign_outside_the_login_is_no_password(url):
    assert addresses.find_cut_login(url) is None


def test_what_may_be_a_password_or_a_path_is_accepted_and_masked(caplog):
    assert load_target("url", "http://user:1234/Xw9@api.example/health").shown == "http://user:***@api.example/health"
    assert "%2F" in caplog.text


@pytest.mark.parametrize("send", [lambda url: fetch(url, timeout=30), lambda url: channels.post(url, {})])
def test_a_password_beyond_latin_1_is_sent_in_utf_8(send):
    with answering(response()) as server:
        send(server.url.replace("://", "://user:Zq7€Xw9@"))
    assert server.received[0].headers["Authorization"] == f"Basic {b64encode('user:Zq7€Xw9'.encode()).decode()}"
