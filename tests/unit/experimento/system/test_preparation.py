"""`[put] prepare`, and the values that it gives a request."""

import json

import pytest

from comun.errors import ConfigurationError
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
