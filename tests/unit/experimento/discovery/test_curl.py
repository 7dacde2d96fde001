"""Curl commands as browsers, Postman and people write them."""

# ruff: noqa: E501 - pasted commands

import json
import random
import shlex
import tomllib

import pytest

from comun.errors import ConfigurationError
from experimento.discovery import curl, toml_text

URL = "http://shop:8000/a?b=1&c=%20"
BODY = {"note": 'it\'s "50%" ñ & ^\\ 😀!\n'}
JSON = {"Content-Type": "application/json"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
ANY = {"Accept": "*/*"}


@pytest.fixture
def parse(tmp_path):
    (tmp_path / "a b.txt").write_bytes(b"x=1\r\n&y=2\n")
    (tmp_path / "a.png").write_bytes(b"\x89PNG\0")
    return lambda *texts, **variables: curl.parse_commands(texts, variables.get, tmp_path)


@pytest.mark.parametrize(
    "text",
    [
        # Chrome, bash
        f"curl '{URL}' \\\n  -H 'Content-Type: application/json' \\\n  -b 'a=1; b=2' \\\n  -H 'sec-ch-ua: \"A\";v=\"1\"' \\\n"
        r"""  --data-raw $'{"note":"it\'s \\"50%\\" \u00f1 & ^\\\\ \ud83d\ude00\u0021\\n"}' --insecure""",
        # Chrome, cmd
        'curl ^"http://shop:8000/a?b=1^&c=^%^20^" ^\r\n  -H ^"Content-Type: application/json^" ^\r\n  -b ^"a=1; b=2^" ^\r\n'
        r"""  --data-raw ^"^{^\^"note^\^":^\^"it's ^\^\^\^"50^%^\^\^\^" ^ñ ^& ^^^\^\^\^\ ^😀^!^\^\n^\^"^}^" -k""",
        # Firefox, bash
        f"curl '{URL}' --compressed -X POST -H 'Accept-Encoding: gzip, br' -H 'Content-Type: application/json' "
        r"""-H 'Cookie: a=1; b=2' -H 'TE: trailers' -k --data-raw $'{"note":"it\'s \\"50%\\" \xc3\xb1 & ^\\\\ 😀\041\\n"}'""",
        # Safari
        f"curl '{URL}' \\\n-X 'POST' \\\n-H 'Content-Type: application/json' \\\n-H 'Content-Length: 3' \\\n"
        f"-H 'Host: shop:8000' -H 'Cookie: a=1; b=2' -k --data-binary {shlex.quote(json.dumps(BODY))}",
        # Postman
        f"curl --location --request POST '{URL}' \\\n--header 'Content-Type: application/json' \\\n"
        f"--header 'Cookie: a=1; b=2' -k \\\n--data {shlex.quote(json.dumps(BODY, indent=4))}",
        # PowerShell
        f'curl.exe -k "{URL}" `\r\n  -H "Content-Type: application/json" -b \'a=1; b=2\' `\r\n'
        r"""  -d "{`"note`":""it's \`"50%\`" ñ & ^\\ 😀!\n`"}" """,
        # Windows PowerShell 5, which needs a backslash before each quote
        f"curl.exe -k '{URL}' -b 'a=1; b=2' "
        r"""--json '{\"note\":\"it''s \\\"50%\\\" ñ & ^\\ 😀!\n\"}'""",
        # by hand, from a terminal
        f'$ /usr/bin/curl -skLXPOST --url "{URL}#top" -ba=1 --cookie=b=2 --json {shlex.quote(json.dumps(BODY))} # note',
    ],
)
def test_each_tool_s_spelling_gives_the_same_request(parse, text):
    (call,) = parse(text).calls
    assert (call.method, call.url, call.insecure) == ("POST", URL, True)
    assert call.headers.items() >= {**JSON, "Cookie": "a=1; b=2"}.items()
    assert call.headers.keys() <= {*JSON, "Cookie", "Accept", "Accept-Encoding", "sec-ch-ua"}
    assert json.loads(call.body) == BODY


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", {"method": "GET"}),
        ("-d a=1 -d a=2 -d 'b=x+y%26'", {"form": {"a": ["1", "2"], "b": "x y&"}}),
        ("-d a=1 -d b=x%20y -d a=2", {"body": "a=1&b=x%20y&a=2", "headers": FORM}),  # a table would respell it
        ("--json '{orders{id}}${x}'", {"body": "{orders${'{id}'}}${'${x}'}", "headers": JSON}),
        ("--url-query 'a=x y' --url-query +b=%2f", {"method": "GET", "url": "http://shop/a?a=x+y&b=%2f"}),
        ("-F a=1 -F b=2 -F a=3", {"parts": [{"name": name, "content": text} for name, text in ("a1", "b2", "a3")]}),
        ("--data-urlencode 'a=x&y z' -X put", {"method": "PUT", "form": {"a": "x&y z"}}),
        ("-d '@a b.txt'", {"form": {"x": "1", "y": "2"}}),
        ("--data-raw @a", {"body": "@a", "headers": FORM}),
        ("-G -d a=1 --data-urlencode 'b=x y'", {"method": "GET", "url": "http://shop/a?a=1&b=x+y"}),
        ("-u ana:s", {"method": "GET", "headers": {"Authorization": "Basic YW5hOnM="}}),
        (
            "-A me -H 'X-Empty;' -H 'Accept:' -XPOST",
            {"headers": {"X-Empty": "", "User-Agent": "me"}, "omit_headers": ["Accept"]},
        ),
        ("""--form 'a="x;\\"y"' --form-string b=@c""", {"multipart": True, "form": {"a": 'x;"y', "b": "@c"}}),
        (
            "-H \"X-Tenant: ${TENANT}-$TENANT\" -d '$TENANT=1'",
            {"headers": {"X-Tenant": "7-7", **FORM}, "body": "${'$TENANT'}=1"},
        ),
    ],
)
def test_options_have_curl_s_meaning(parse, options, expected):
    (call,) = parse(f"curl shop/a {options}", TENANT="7").calls
    headers = ({} if "--json" in options or "Accept:" in options else ANY) | expected.get("headers", {})
    assert call.table() == {"method": "POST", "url": "http://shop/a", **expected, "headers": headers}


@pytest.mark.parametrize(
    ("text", "body"),
    [
        (r"""curl a --json $'{"name":"Jos\xe9"}'""", '{"name":"José"}'),  # Firefox
        (r"curl a -d $'Jos\xc3\xa9'", "José"),  # UTF-8, as bash sends it
        (r"curl a -d $'\xc9\xbb\xe9'", "É»é"),  # the first two bytes alone would be UTF-8
        (r"curl a -d $'\xc9\xbb\u20ac'", "É»€"),
        ("curl a -d 'one'\\\n'two'", "onetwo"),
        ("curl a -d '“a” `\nb'", "“a” `\nb"),  # in quotes, neither is a mistake nor PowerShell
        ("curl a -d O\u2019Brien", "O\u2019Brien"),
        ('curl.exe a `\n  -d "lamp"', "lamp"),
        ('curl.exe a -d "$env:ITEM`t`$ C:\\a"', "lamp\t$ C:\\a"),
        ("curl a `\n--data 'it'\\''s' `\n--json \"\\\"\"", "it's\""),  # Postman, with backticks
    ],
)
def test_quoted_text_means_what_its_author_meant(parse, text, body):
    assert parse(text, ITEM="lamp").calls[0].body == body


def test_old_cmd_quoting_and_several_commands(parse):
    first, second = parse('curl "http://a/" --data-raw "{""a"":""b c""}" &\r\ncurl "http://b/" ^\r\n -H "A: 1"').calls
    assert (first.body, second.url, second.headers) == ('{"a":"b c"}', "http://b/", {"A": "1", **ANY})
    assert [call.url for call in parse("curl a -c jar ;\ncurl b -b jar", "curl c").calls] == [
        f"http://{host}" for host in "abc"
    ]


def test_files_are_referred_to_by_path(parse, tmp_path):
    path = str(tmp_path / "a.png")
    assert parse("curl a -F 'f=@\"a.png\";type=image/x;filename=b.png'").calls[0].files == {
        "f": [{"path": path, "filename": "b.png", "type": "image/x"}]
    }
    assert parse("curl a -H 'Content-Type: image/png' --data-binary @a.png").calls[0].body_file == path
    assert parse("curl a/ -T a.png").calls[0].table() == {
        "method": "PUT",
        "url": "http://a/a.png",
        "body_file": path,
        "headers": ANY,
        "omit_headers": ["Content-Type"],
    }


def test_a_browser_s_upload_takes_its_missing_content_from_the_folder(parse, tmp_path):
    part = r'--B\r\nContent-Disposition: form-data; name="%s"%s\r\n\r\n%s\r\n'
    body = part % ("t", "", r"a\r\n\r\nb") + part % ("f", r'; filename="a.png"\r\nContent-Type: image/png', "")
    body = (
        part % ("e", "", "")
        + body
        + part % ("g", r'; filename="g.csv"\r\nContent-Type: text/csv', "1,2")
        + r"--B--\r\n"
    )
    command = f"curl a -H 'Content-Type: multipart/form-data; boundary=B' --data-raw $'{body}'"
    (call,) = parse(command).calls
    assert (call.form, call.headers) == ({"t": ["a\r\n\r\nb"], "e": [""]}, ANY)
    assert call.files == {
        "f": [{"filename": "a.png", "type": "image/png", "path": str(tmp_path / "a.png")}],
        "g": [{"filename": "g.csv", "type": "text/csv", "content": "1,2"}],
    }
    (tmp_path / "a.png").rename(tmp_path / "other.png")
    with pytest.raises(ConfigurationError, match=r"«a\.png».*-F 'f=@RUTA'"):
        parse(command)
    assert parse(f"{command} -F f=@other.png").calls[0].files["f"] == [{"path": str(tmp_path / "other.png")}]


def test_options_without_effect_are_named(parse):
    assert parse("curl -sS -o out --http2 a").unused == ["--http2", "--output", "--show-error", "--silent"]
    (call,), unused = parse("curl a -H 'Accept-Encoding: gzip, zstd' -H 'If-None-Match: 1' -H 'TE: trailers'")
    assert (call.headers, unused) == (ANY, ["-H Accept-Encoding", "-H If-None-Match", "-H TE"])
    assert parse("curl a -X PUT -H 'If-None-Match: *'").unused == []


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "empiece por «curl»"),
        ("Invoke-WebRequest -Uri http://a", "empiece por «curl»"),
        ("curl a; touch b", "empiece por «curl»"),
        ("curl a --cert=hidden", "opción --cert de curl"),
        ("curl -sx hidden a", "opción -x de curl"),
        ("curl a -H", "-H de curl le falta su valor"),
        ("curl a -X HEAD", "método HEAD"),
        ("curl a hidden", "lleva 2"),
        ("curl ftp://a", "no lleva una URL"),
        ("curl '{{base}}/a'", "no lleva una URL"),
        ("curl $BASE/a", "falta la variable de entorno BASE"),
        ("curl a -d 'hidden", "comillas sin cerrar"),
        ('curl a -d "$(cat hidden)"', "«$(»"),
        ("curl a -d `hidden`", "«`»"),
        ("curl a | jq", "«|»"),
        ("curl a -b cookies.txt", "archivo de cookies"),
        ("curl a -H hidden", "Nombre: valor"),
        ("curl a -H $'A: b\\r\\nhidden: c'", "Nombre: valor"),
        ("curl a -F f=@none.bin", "none.bin: no existe"),
        ("curl a -F a=1 -d b=2", "no se une a --data"),
        ("curl a -d $'\\xff\\x00'", "datos binarios"),
        ("curl a -H 'Content-Type: image/jpeg' --data-binary $'\\xff\\xd8'", "datos binarios"),
        ("curl a -H 'Content-Type: text/plain; charset=latin1' -d $'\\xe9'", "datos binarios"),
        ("curl a -d “item=hidden”", "comillas tipográficas (“)"),
        ("curl a -H “Content-Type: hidden” -d {}", "comillas tipográficas (“)"),
        ("curl \u2018http://a/hidden\u2019", "comillas tipográficas (\u2018)"),
        ("curl a --data=“hidden”", "comillas tipográficas"),
        ('curl a -d "hidden”', "comillas tipográficas (”)"),
        ("curl a -d '{“hidden”: 1}'", "comillas tipográficas"),
        ("curl.exe a -d “hidden”", "comillas tipográficas"),
        ("curl.exe a `\n -d “hidden”", "comillas tipográficas"),
        ("curl a \u2014data hidden", "raya tipográfica"),
    ],
)
def test_errors_name_their_cause_and_quote_no_value(parse, text, said):
    with pytest.raises(ConfigurationError) as caught:
        parse(text)
    assert said in str(caught.value)
    assert "hidden" not in str(caught.value)


def test_any_text_is_refused_or_becomes_valid_toml(parse):
    rng, accepted = random.Random(1), 0
    atoms = [
        *"'\"\\^$`\n\r\t =@;&{}[]%ñ\x7f",
        " -d ",
        " -F a=",
        " -H A:",
        " -b ",
        "$'",
        "\\x",
        "\\ud83d",
        '^"',
        "''",
        " -G",
    ]
    for _ in range(3_000):
        try:
            calls = parse("curl http://a/" + "".join(rng.choices(atoms, k=rng.randrange(8)))).calls
        except ConfigurationError:
            continue
        accepted += 1
        assert tomllib.loads("\n".join(toml_text.format_table("[put]", calls[0].table()))) == {"put": calls[0].table()}
    assert accepted > 300
