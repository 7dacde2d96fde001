"""Secrets, values taken from earlier responses, and the place of the id."""

# ruff: noqa: S105, S106, PLR0917 - made-up passwords, and wide tables

import json
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from comun.http.client import Response
from experimento.discovery import addresses, curl, linking, toml_text
from experimento.discovery.call import Call
from experimento.discovery.trace import locate_id
from experimento.discovery.vault import Vault
from experimento.system import reading
from experimento.system.file.schema import Request
from experimento.system.request.answers import Answer, read_answer

JWT = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJoaWRkZW4ifQ.hidden"
NEW_JWT = JWT.replace("hidden", "new")
ID = "0b9c6a52-7c1e-4f0e-9d55-3a1f2b4c5d6e"


def call_of(options):
    return curl.parse_commands([f"curl {options}"], {}.get, Path()).calls[0]


def protected(options, **environment):
    call, vault = call_of(options), Vault(environment.get)
    vault.protect(call)
    vault.move_private_values(call)
    text = "\n".join(["name = 'a'", *toml_text.format_table("[put]", call.table())])
    return text, reading.parse_system(
        text, Path("a.toml"), lambda name: environment.get(name) or vault.values.get(name)
    )


@pytest.mark.parametrize(
    "options",
    [
        "a -H 'Authorization: Bearer hidden'",
        "a -H 'Authorization: hidden'",
        "a -H 'X-Api-Key: hidden' -b 'theme=hidden'",
        "a -H 'Referer: http://a/?token=hidden'",
        "a -d user=ana -d 'password=hidden%26%2541'",
        "a -F clave=hidden",
        """a -d '{"next": "/?a=1", "password": "hidden \\""}'""",
        "a -H 'Content-Type: text/xml' -d '<password>hidden</password>'",
        "a -d 'a=%2f&password=hidden%2f+'",
        "a -d 'login(password: hidden) a=b'",
        "a/?apiKey=hidden&page=2",
        f"a/hooks/{JWT}/run",
        "a/token/hidden-0123456789",
        "a/hooks/hidden7Q/send",
        "a/users/hidden%40example.org/1234",
        "a -H 'X-Admin: hidden' -H 'Tenant: 1234'",
        """a -H 'X-Filter: {"a": "hidden $5"}'""",
        """a --json '{"user": {"name": "ana", "password": "hidden\\"", "pin": 1234, "age": null}}'""",
        """a --json '{"callback": "amqp://ana:hidden@b/"}'""",
        """a --json '{"query": "mutation { login(password: \\"hidden\\") }"}'""",
    ],
)
def test_a_secret_leaves_the_file_and_comes_back_unchanged(options):
    text, system = protected(options)
    assert "hidden" not in text + system.shown_url + system.asked
    assert "1234" not in text
    assert system.tables.put == type(system.tables.put)(**call_of(options).table())


def test_standard_headers_plain_words_and_placeholders_stay():
    text, _system = protected("a/api/v2/line-items -H 'Accept: a/b' -H 'If-None-Match: x' -H 'X-Request-Id: {id}'")
    assert "${" not in text.replace("${'{id}'}", "")


def test_ordinary_values_stay_and_the_environment_is_not_shadowed():
    options = f"a/auth/login?q=1&token=a%2541%26 -d author=ana -d keyword=a -d order={ID} -d password=new"
    text, system = protected(options, PASSWORD="another")
    assert "${PASSWORD_2}" in text
    assert text.count("${") == 2
    assert system.tables.put.form["password"] == "new"
    assert parse_qs(urlsplit(system.tables.put.url).query) == {"q": ["1"], "token": ["a%41&"]}
    assert "hidden" not in protected("http://ana:hidden@a/")[0]


@pytest.mark.parametrize(
    ("url", "body", "headers", "cookies", "options", "capture"),
    [
        ("", {"refresh": NEW_JWT + "r", "access": NEW_JWT}, {}, {}, f"--oauth2-bearer {JWT}", {"json": "/access"}),
        ("", {"data": {"key": "n" * 40}}, {}, {}, "-H 'Authorization: Token old'", {"json": "/data/key"}),
        ("", {"token": NEW_JWT}, {}, {}, '-H "Authorization: Bearer $TOKEN"', {"json": "/token"}),
        ("", {"token": NEW_JWT}, {}, {}, "-H 'Authorization: Bearer {{jwt}}'", {"json": "/token"}),
        ("", {"token": "new-token"}, {}, {}, "-G -d token=old", {"json": "/token"}),
        ("", {"tenant": ID}, {}, {}, f"-d owner={ID}", {"json": "/tenant"}),
        ("", "", {"X-Auth-Token": "n" * 20}, {}, "-H 'X-Auth-Token: old'", {"header": "X-Auth-Token"}),
        ("/csrf_token/", {"result": "n" * 20}, {}, {}, "-H 'X-CSRFToken: old'", {"json": "/result"}),
        ("", '<meta name="csrf-token" content="new">', {}, {}, "-H 'X-CSRF-Token: old'", {"field": "csrf-token"}),
        ("", "<input name=_token value=new>", {}, {"XSRF-TOKEN": "n"}, "-d _token=old", {"field": "_token"}),
        ("", "", {}, {"csrftoken": "new"}, "-H 'X-CSRFToken: old' -b csrftoken=old", {"cookie": "csrftoken"}),
        ("", {"id": ID, "user": "ana"}, {}, {}, """--json '{"a": "{id}", "b": "{{user}}"}'""", None),
        ("", {"token": NEW_JWT}, {}, {}, "-H 'X-Api-Key: fixed-key-0123456789' -u a:b -d password=a", None),
    ],
)
def test_a_later_request_captures_the_value_that_replaces_its_old_one(url, body, headers, cookies, options, capture):
    step, call, values = Call("POST", f"http://a{url}"), call_of(f"a {options}"), {}
    response = Response(200, headers, (body if isinstance(body, str) else json.dumps(body)).encode())
    linking.link_values(call, list(linking.iter_response_values(step, [response], cookies)), values)
    assert list(step.capture.values()) == ([capture] if capture else [])
    assert all(f"{{{name}}}" in str(call.table()) for name in values)


@pytest.mark.parametrize(
    ("body", "headers", "name", "key"),
    [
        ('{"count": 1, "task": {"id": "@"}}', {}, ID, "json"),
        ('{"count": @, "order_id": @}', {}, "17", "json"),
        ('{"status_url": "/api/v2/status/@?full"}', {}, ID, "json"),
        ("", {"X-Task": "@"}, ID, "header"),
        ("", {"Location": "http://a:81/v1/orders/@/"}, "17", "header"),
        (f'<p>User {ID[::-1]}</p><a href="/tasks/@">task (@)</a>', {}, ID, "text"),
        ("@\n", {}, ID, "text"),
        ('"@"', {}, ID, "text"),
        ('{"count": @}', {}, "17", None),  # may be a coincidence
        ('{"tasks": [{"id": "@"}]}', {}, ID, None),  # a listing
        ("<table><tr><td>@</td></tr></table>", {}, ID, None),
    ],
)
def test_the_place_of_an_id_also_finds_the_next_one(body, headers, name, key):
    def response(value):
        return (
            200,
            {header: text.replace("@", value) for header, text in headers.items()},
            body.replace("@", value).encode(),
        )

    located = locate_id(Response(*response(name)), ["other-request", name])
    assert (located and next(iter(located[1]))) == key
    if located:
        following = name.replace("7", "8")
        status, fields, content = response(following)
        assert read_answer(Answer(status, content, fields), Request(id=located[1]))[1] == following


def test_a_recorded_address_gets_its_login_only_from_the_same_server():
    settings = [("OTHER", "redis://:a@other/1"), ("CACHE", "redis://:b@localhost/3"), ("B", "redis://:c@localhost/1?x")]
    assert addresses.list_candidate_urls("redis://***@127.0.0.1:6379/1", settings) == [
        "redis://:c@localhost/1?x",
        *(f"redis://{login}127.0.0.1:6379/1" for login in (":b@", ":c@", "")),
    ]
