"""`[put] prepare`, and the values that it gives a request."""

import json

import pytest

from comun.errors import ConfigurationError
from comun.text import clean
from experimento.account.witnesses.lines import CommandWitness
from experimento.system.preparation import fill_arguments, prepare_request
from experimento.system.reading import parse_system
from experimento.system.request.http_request import RequestTemplate
from experimento.workload.client import send_one_request


def make_system(folder, **put):
    keys = "\n".join(f"{key} = {json.dumps(value)}" for key, value in put.items())
    return parse_system(f'name = "a"\n[put]\n{keys}\n', folder / "experiment.toml", {}.get)


def test_a_request_gets_the_last_line_of_the_standard_output(tmp_path):
    system = make_system(tmp_path, prepare="echo banner; echo row-{id}; echo warning >&2", command="echo {prepared}")
    record, body = send_one_request(system)
    assert body.decode() == f"row-{record.id}\n"


def test_the_line_is_escaped_in_a_url(tmp_path):
    system = make_system(tmp_path, prepare="echo 'a&b'", url="http://shop.test/?row={prepared}")
    request = RequestTemplate(system.tables.put, tmp_path).build(prepare_request(system))
    assert request.url == "http://shop.test/?row=a%26b"


@pytest.mark.parametrize(
    ("prepare", "message"),
    [("echo no such table >&2; exit 3", "3: no such table"), ("true", "no imprimió"), ("echo 'a; b'", "una palabra")],
)
def test_nothing_is_sent_after_a_failed_preparation(tmp_path, prepare, message):
    with pytest.raises(ConfigurationError, match=message):
        send_one_request(make_system(tmp_path, prepare=prepare, command="touch sent {prepared}"))
    assert not (tmp_path / "sent").exists()


@pytest.mark.parametrize(("line", "argument"), [("42", 42), ("007", "007"), ('a"b', 'a"b')])
def test_only_a_whole_integer_argument_becomes_a_number(line, argument):
    filled = fill_arguments(["{prepared}", {"name": "n{prepared}"}, 1.5], {"prepared": line})
    assert filled == [argument, {"name": f"n{line}"}, 1.5]


def fail_preparation(folder, monkeypatch, name, value, command):
    """Return the error of a `prepare` that prints something and fails, while a variable is set."""
    monkeypatch.setenv(name, value)
    text = f'name = "a"\n[put]\ncommand = "true"\nprepare = {json.dumps(f"{command} >&2; exit 3")}\n'
    with pytest.raises(ConfigurationError) as error:
        prepare_request(parse_system(text, folder / "experiment.toml", {name: value}.get))
    return str(error.value)


@pytest.mark.parametrize("command", ["echo ${%s}", "printenv %s"], ids=["named in the file", "inherited"])
@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("TELEGRAM_TOKEN", "tgram://123456789:AAHdqTcvCH1vGWJxfSeofSAs0K5PALDsaw/42", "***"),
        ("API_SECRET", "https://vault/open/sesame", "***"),  # only its name gives it away
        ("NOTIFY", "slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ", "slack://***"),
        ("CACHE", "redis://localhost:6379/0", "redis://localhost:6379/0"),
        ("DATABASE", "sqlite:///app.db", "sqlite:///app.db"),
    ],
)
def test_a_failed_preparation_shows_no_token_of_a_variable(tmp_path, monkeypatch, *, command, name, value, shown):
    assert fail_preparation(tmp_path, monkeypatch, name, value, command % name).endswith(f"3: {shown}")


@pytest.mark.parametrize("command", ["echo ${NOTIFY}", "printenv NOTIFY"])
def test_a_failed_preparation_shows_no_token_that_it_took_from_an_address(tmp_path, monkeypatch, command):
    address = "discord://4174216298/JHMHI8qBe7bk2ZwO5U711o3dV_js"
    assert fail_preparation(tmp_path, monkeypatch, "NOTIFY", address, f"{command} | cut -d/ -f4").endswith("3: ***")


def test_a_failed_witness_shows_no_secret_that_it_inherited(tmp_path, monkeypatch):
    monkeypatch.setenv("API_SECRET", "https://vault/open/sesame")
    with pytest.raises(ConfigurationError, match=r"3: \*\*\*$"):
        CommandWitness("printenv API_SECRET >&2; exit 3", tmp_path)([])


def test_a_variable_named_like_a_secret_is_masked_everywhere_although_it_holds_an_address(tmp_path, monkeypatch):
    fail_preparation(tmp_path, monkeypatch, "API_SECRET", "https://vault/open/sesame", "echo ${API_SECRET}")
    assert clean("GET https://vault/open/sesame failed") == "GET *** failed"
