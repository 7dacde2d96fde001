"""The escapes of an experiment file: literal braces, a literal `${`, and variables that are inserted as they are."""

import asyncio
import json
import random
from pathlib import Path

import pytest

from comun.inputs.variables import escape_literal, substitute
from experimento.system import reading
from experimento.system.request.http_request import RequestTemplate
from experimento.workload.transports.command_and_task import CommandTransport

VARIABLES = {"X": "5", "KEY": "a/{id}+"}


def read_put(**keys):
    lines = [f"put.{key} = {json.dumps(value)}" for key, value in keys.items()]
    return reading.parse_system("\n".join(["name = 'a'", *lines]), Path("a.toml"), VARIABLES.get).tables.put


def send_body(body):
    return RequestTemplate(read_put(url="http://a/", body=body), Path()).build({"id": "7"}).body


@pytest.mark.parametrize(
    ("body", "sent"),
    [
        ("${'{id}'} {id}", "{id} 7"),
        ("${'${X}'} ${X}", "${X} 5"),
        ("${'${id}'}${'$X'}", "${id}$X"),
        ("${KEY:raw}", "a/{id}+"),
        # These are no escapes.
        ("$${X} {{id}} \\{id} \\${X}", "$5 {7} \\7 \\5"),
        ("${KEY}", "a/7+"),
        ("${'a'} ${'$'} ${ X }", "${'a'} ${'$'} ${ X }"),
    ],
)
def test_a_body_is_sent_with_its_escapes_resolved(body, sent):
    assert send_body(body) == sent


def test_any_escaped_text_comes_back_unchanged():
    rng = random.Random(1)
    for _ in range(500):
        text = "a" + "".join(rng.choices([*"${}'X", "${", "{id}", "id", ":-", ":raw", "${'", "'}"], k=8))
        assert substitute(escape_literal(text), lambda _match: "wrong") == text
        assert send_body(escape_literal(text)) == text


def test_escapes_do_not_count_as_variables_or_as_the_id():
    assert send_body("${'{id}'}" * 2_000) == "{id}" * 2_000
    assert not read_put(url="http://a/${'{id}'}").sends_id


def test_a_command_passes_escaped_text_to_its_shell():
    put = read_put(command="""A=b; echo ${'${A}'} '${'{id}'} ${KEY}' {id}; sh -c 'echo ${X}${'{id}'}'""")
    assert asyncio.run(CommandTransport(put.command, Path()).ask("7")).body == b"b {id} a/{id}+ 7\n5{id}\n"
