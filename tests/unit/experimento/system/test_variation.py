"""`[put] vary`: the fields that change, and their new values."""

import json
import os
import re
from pathlib import Path

import pytest

from comun.errors import ConfigurationError
from comun.inputs.variables import escape_literal
from experimento.discovery.repetition import advise_choosing_fields, choose_field_names, list_likely_fields
from experimento.system.file.schema import Put
from experimento.system.reading import parse_system
from experimento.system.request import fresh_values
from experimento.system.request.http_request import RequestTemplate
from experimento.system.request.shapes import Shape

URL = "http://shop.test/api/admin/users"


@pytest.fixture(autouse=True)
def own_counters(tmp_path, monkeypatch):
    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    fresh_values._get_numbers.cache_clear()


def build(body, *vary):
    return RequestTemplate(Put(url=URL, body=body, vary=vary), Path()).build({"id": "7"})


def parse(text):
    return parse_system(f"name = 'a'\n[put]\nurl = '{URL}'\n{text}", Path("a.toml"), {}.get)


@pytest.mark.parametrize(
    ("sample", "shape"),
    [
        ("a@b.co", r"[a-z]{4}@example\.com"),
        ("marta.ga@gmail.com", r"[a-z]{6}@example\.com"),  # the cut leaves no dot at the end
        ("ana@example.com.co", r"[a-z]{6}@example\.com"),
        ("ana@notexample.com", r"[a-z]{6}@example\.com"),
        ("ana@shop.test", r"[a-z]{3}@shop\.test"),
        ("a@example.org", r"[a-z]{3}@example\.org"),
        ('"Ana" <ana@b.co>, o\'neil@c.co', r'"Ana" <\w+@example\.com>, [\w\']+@example\.com'),
        ("https://shop.test/hook1", r"https://shop\.test/[a-z]{4}\d"),
        ("9f86d081884c7d65", "[0-9a-f]{16}"),
        (1_700_000_000, r"1\d{9}"),
        (-12.5, r"-[1-9]\d\.\d"),
    ],
)
def test_a_field_chosen_by_hand_keeps_its_shape_and_names_no_stranger(sample, shape):
    for _request in range(20):
        value = json.loads(build({"x": sample}, "x").body)["x"]
        assert value != sample
        assert re.fullmatch(shape, str(value))


@pytest.mark.parametrize("sample", ['"a b"@gmail.com', "ana%40gmail.com", "ñ"])
def test_a_value_that_cannot_be_varied_safely_is_refused(sample):
    with pytest.raises(ConfigurationError, match="No se sabe variar"):
        build({"x": sample}, "x")


def test_values_that_are_equal_by_chance_stay():
    fixed = {"password": "admin", "role": "admin", "quantity": 1}
    request = build({"username": "admin", "number": 1, "job": "{id}", **fixed}, "username", "number")
    assert json.loads(request.body).items() > {**fixed, "job": "7"}.items()
    assert request.url == URL
    assert request.headers["Content-Type"] == "application/json"


def test_items_get_values_of_their_own_and_a_text_gets_its_copy():
    body = {"users": [{"name": "ana_84"}, {"name": "eva_85"}], "team": {"name": "red"}, "next": "/u/ana_84/{id}"}
    sent = json.loads(build(body, "users.name").body)
    first, second = (user["name"] for user in sent["users"])
    assert len({first, second, "ana_84", "eva_85"}) == 4
    assert sent["team"] == body["team"]
    assert sent["next"] == f"/u/{first}/7"


def test_processes_share_a_small_space_and_say_when_it_is_used_up(monkeypatch, caplog):
    values = []
    for number in range(89):
        monkeypatch.setattr(os, "getpid", lambda number=number: number % 30)
        values.append(fresh_values.draw_value(Shape.of("42")))
    assert sorted(map(int, [*values, "42"])) == list(range(10, 100))
    assert not caplog.messages
    fresh_values.draw_value(Shape.of("42"))
    assert "agotó sus 90 valores" in caplog.text


def test_a_run_repeats_no_value_even_if_it_cannot_store_its_counter(tmp_path):
    (tmp_path / "var").touch()
    assert len({fresh_values.draw_value(Shape.of("123")) for _request in range(899)}) == 899


def test_an_unknown_field_is_reported_with_its_line_and_the_nearest_name():
    with pytest.raises(ConfigurationError, match=r"línea 4.*¿Será «user\.email»\?.*user\.email, path\.1"):
        parse("vary = ['emial']\nbody.user.email = 'ana@shop.test'")


def test_auto_leaves_the_account_that_logs_in_and_the_tokens():
    form = "form = { email = 'ana@shop.test', slug = 'news', csrf_code = 'x1' }"
    system = parse(f"{form}\n[[setup]]\nurl = '{URL}'\nform.login = 'ana@shop.test'")
    assert choose_field_names(system, ["auto"]) == ["slug"]


def test_chosen_fields_are_added_to_those_of_the_file():
    system = parse("vary = ['email']\nform = { email = 'ana@shop.test', a = 'x', b = 'y' }")
    assert choose_field_names(system, ["a, b"]) == ["email", "a", "b"]
    assert "path.3 (users)" in advise_choosing_fields(system)


@pytest.mark.parametrize(
    ("method", "path", "names"),
    [
        ("PUT", "pages/my-first-post", ["path.2"]),
        ("POST", "api/articles/hello-world/", ["path.3"]),
        ("GET", "pages/my-first-post", []),
        ("POST", "pages/my-first-post/comments", []),
        ("POST", "sign-up", []),
        ("POST", "users/reset-password", []),
        ("POST", "orders/line-items", []),
        ("POST", "api/purchase-order", []),
    ],
)
def test_auto_tells_a_slug_from_a_route(method, path, names):
    text = f"name = 'a'\nput.method = '{method}'\nput.url = 'http://shop.test/{path}'"
    assert [field.name for field in list_likely_fields(parse_system(text, Path("a.toml"), {}.get))] == names


@pytest.mark.parametrize("selection", ["{ id }", "{id}"])
def test_auto_varies_only_the_address_in_a_graphql_mutation(selection):
    query = f'mutation {{ signUp(email: "marta@example.org") {selection} }}'
    body = escape_literal(json.dumps({"query": query}))
    assert choose_field_names(parse(f"body = {json.dumps(body)}"), ["auto"]) == ["query"]
    sent = json.loads(build(body, "query").body)["query"]
    assert sent != query
    assert re.sub(r"\w+@", "marta@", sent) == query


@pytest.mark.parametrize(("secret", "names"), [("password1", ["localname"]), ("note", [])])
def test_auto_takes_a_one_word_name_beside_a_password_for_the_users(secret, names):
    system = parse(f"form = {{ localname = 'ana', firstName = 'Ana', company_name = 'acme', {secret} = 'x' }}")
    assert [field.name for field in list_likely_fields(system)] == names
