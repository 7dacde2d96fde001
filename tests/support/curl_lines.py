"""A seeded generator of curl commands, and their spellings in shells and in “Copy as cURL”."""

import json
import re
import shlex
from urllib.parse import quote, quote_plus

SECRET = "CANARY"  # noqa: S105 - part of every generated credential
FILES = {"a.txt": b"x=1\r\n&y={id}\n", "b.json": b'{"n": 1.0,\n "q": "${x}"}\n', "c.png": b"\x89PNG\0\xff{id}"}
_ATOMS = [
    *("lamp", "José", "ñ", "€", "😀", "{id}", "{name}", "{{x}}", "${x}", "${x:-y}", "${x:raw}", "${'{id}'}", "$HOME"),
    *("%41", "%2f", "'''", "10.50", "\u00a0", "\u2028", "“a”", "\ue000", *" {}$%&=+/:;,?#@'\"\\`^!<>*~|"),
]
_NUMBERS = ["10.50", "1e3", "-0", "1.0E+2", "12345678901234567890123", "0.10", "7", "true", "null"]
_SEGMENTS = ["a", "a%2Fb", "%7Euser", "%c3%a9", "Bogot%E1", "a;v=1", "a+b", "a:b@c", "", "..", ".", "%2e"]
_SEGMENTS += ["{id}", "${x}"]
_PAIRS = ["next=%2Fhome", "full", "city=Bogot%E1", "q=a%20b", "q=a+b", "a[]=1", "", "e=", "u=http://a/?b", "p=50%"]
_PAIRS += ["timeout=10s", "$filter=a", "i={id}", "t=${x}", "a=1;b=2", "q=1", "x=%7e~", "j={%22a%22:1}"]
_HEADERS = ["Accept: text/html", "Accept:", "Cache-Control: no-cache", "Sec-Fetch-Site: same-origin", "X-Empty;"]
_HEADERS += ["User-Agent:", "Host: shop.example", "Accept-Encoding: gzip, deflate", "If-Match: *", "x-lower:a"]


def generate_arguments(rng, origin):
    """Return the arguments of a curl command that sends one request to `origin`."""
    options = [[name, value] for name, value in _body(rng)]
    is_data = options and all(name.startswith(("-d", "--data")) for name, _value in options)
    if is_data and all(re.fullmatch(r"[!\"$-?A-~]+", value) for _name, value in options) and rng.random() < 0.5:
        options.append(["-G"])
    elif rng.random() < 0.3:
        options.append(["-X", rng.choice(["GET", "POST", "PUT", "PATCH", "DELETE"])])
    extras = [
        *(["-H", line] for line in _HEADERS),
        ["-H", f"X-Note: a{_text(rng)}z"],
        ["-H", f"X-Api-Key: {_secret(rng)}z"],
        ["-H", f"Authorization: Bearer {_secret(rng)}z"],
        ["-H", f"Cookie: b=1;a={_secret(rng)}z; b=2; flag"],
        ["-b", f"sid={_secret(rng)}z; theme=dark"],
        ["-u", f"José:{_secret(rng)}"],
        ["-A", f"agent {_text(rng)}z"],
        ["-e", "http://shop.example/?a=%2F"],
    ]
    for extra in rng.sample(extras, rng.randrange(4)):
        options.insert(rng.randrange(len(options) + 1), extra)
    return [_url(rng, origin), "--globoff", *(word for option in options for word in option)]


def _text(rng):
    return "".join(rng.choices(_ATOMS, k=rng.randrange(4)))


def _secret(rng):
    return SECRET + _text(rng)


def _encode(rng, text):
    """Percent-encode a text in one of the ways that clients do."""
    encoded = rng.choice([quote, quote_plus])(text, safe=rng.choice(["", "/:@=+,", "{}$!*'"]))
    return re.sub("%..", lambda escape: escape[0].lower(), encoded) if rng.random() < 0.3 else encoded


def _pairs(rng):
    pairs = [*_PAIRS, f"note={_encode(rng, _text(rng))}", f"key={SECRET}%E1", f"eyJ{SECRET}.abcdef.a%3D"]
    pairs += [f"{name}={_encode(rng, _secret(rng))}" for name in ("token", "password", "X-Amz-Signature")]
    return "&".join(rng.choices(pairs, k=rng.randrange(4)))


def _url(rng, origin):
    segments = [*_SEGMENTS, f"token/{SECRET}-0123456789{_encode(rng, _text(rng).replace('/', ''))}"]
    path = "".join(f"/{segment}" for segment in rng.choices(segments, k=rng.randrange(4)))
    login = f"//ana:{quote(_secret(rng), safe='')}@" if rng.random() < 0.05 else "//"
    return origin.replace("//", login) + path + rng.choice(["", f"?{_pairs(rng)}"]) + rng.choice(["", "", "#top"])


def _json(rng, depth=0):
    def space():
        return rng.choice(["", "", " ", "\n  ", "\t"])

    def string(text):
        spelling = json.dumps(text, ensure_ascii=rng.random() < 0.3)
        return spelling.replace("/", "\\/") if rng.random() < 0.2 else spelling

    members = [
        lambda: ("price", rng.choice(_NUMBERS)),
        lambda: ("pin", "1234"),
        lambda: (_text(rng), string(_text(rng) + rng.choice(["", "\n", "\0"]))),
        lambda: ("query", '"{orders{id}}"'),
        lambda: (rng.choice(["password", "token"]), string(_secret(rng))),
        lambda: ("items", f"[{space()}{_json(rng, depth + 1) if depth < 2 else ''}]"),
    ]
    chosen = [rng.choice(members)() for _ in range(rng.randrange(5))]
    return "{" + ",".join(f"{space()}{string(key)}{space()}:{space()}{value}" for key, value in chosen) + space() + "}"


def _body(rng):
    data = rng.choice(["-d", "--data", "--data-raw", "--data-binary"])
    fields = [
        ("-F", "item= lamp {id} ${x}"),
        ("-F", f'password="{SECRET};{{id}}"'),
        ("--form-string", f"note={_text(rng)}"),
        ("--form-string", f"token={_secret(rng)}"),
        ("-F", 'meta={"a":1.0};type=application/json'),
        ("-F", "text=<a.txt"),
        ("-F", "file=@c.png"),
        ("-F", "file=@b.json;type=text/plain; charset=utf-8;filename=año {id}.txt"),
    ]
    encoded = [f"note={_text(rng)}", f"password={_secret(rng)}", f"=a{_text(rng)}", "file@a.txt", "a@b=c d"]
    return rng.choice(
        [
            [],
            [(data, _pairs(rng))],
            [(data, "a=1"), (data, _pairs(rng))],
            [("--data-urlencode", text) for text in rng.sample(encoded, 2)],
            [("--json", _json(rng))],
            [(data, _json(rng))],
            [("-H", "Content-Type: application/json"), (data, _json(rng) + rng.choice(["", "\n", "\r\n"]))],
            [("-H", rng.choice(["Content-Type: text/plain", "Content-Type:"])), ("--data-raw", f"a{_text(rng)}")],
            [("-H", "Content-Type: text/xml"), (data, f"<password>{_secret(rng)}</password>")],
            [(rng.choice(["-d", "--data-binary", "--json"]), rng.choice(["@a.txt", "@b.json"]))],
            [rng.choice([("--data-binary", "@c.png"), ("-T", "c.png")])],
            rng.choices(fields, k=rng.randint(1, 4)),
        ]
    )


def _double_quote(word):
    return '"' + re.sub(r'[$`"\\]', r"\\\g<0>", word) + '"' if "\r" not in word else _chrome(word)


def _ansi_quote(word, special, escape):
    if not re.search(f"[{special}']", word):
        return f"'{word}'"
    word = word.replace("\\", "\\\\").replace("'", "\\'").replace("\n", "\\n").replace("\r", "\\r")
    return "$'" + re.sub(f"[{special}]", lambda match: escape(match[0]), word) + "'"


def _chrome(word):
    return _ansi_quote(word, "\0-\x1f\x7f-\x9f!", lambda char: f"\\u{ord(char):04x}")


def _firefox(word):
    def escape(char):
        units = re.findall("....", char.encode("utf-16-be").hex())
        return f"\\x{ord(char):02x}" if ord(char) < 256 else "".join(f"\\u{unit}" for unit in units)

    return _ansi_quote(word, "\0-\x1f\x7f-\U0010ffff!", escape)


def _postman(word):
    return "'" + word.replace("'", "'\\''") + "'" if "\r" not in word else _chrome(word)


def _chrome_cmd(word):
    word = re.sub(r"[^\w\s:=+~'/.,?;()*`-]", r"^\g<0>", word.replace("\\", "\\\\").replace('"', '\\"'), flags=re.ASCII)
    return '^"' + word.replace("\n", "^\n\n") + '^"'


def _powershell(word):
    return '"' + re.sub('[`"$“”]', r"`\g<0>", word).replace("\n", "`n").replace("\r", "`r") + '"'


# name → (program, quoting of a value, separator of options, whether bash reads it as its author means it)
STYLES = {
    "bash": ("curl", lambda word: shlex.quote(word) if "\r" not in word else _chrome(word), " ", True),
    "double quotes": ("curl", _double_quote, " ", True),
    "Chrome": ("curl", _chrome, " \\\n  ", True),
    "Postman": ("curl", _postman, " \\\n", True),
    "Firefox": ("curl", _firefox, " ", False),
    "Chrome for cmd": ("curl", _chrome_cmd, " ^\n  ", False),
    "PowerShell": ("curl.exe", _powershell, " `\n  ", False),
}


def restrict(arguments, style):
    """Remove what a style cannot say: a carriage return in cmd, and what PowerShell 5 and 7 read differently."""
    if style == "Chrome for cmd":
        return [word.replace("\r", "") for word in arguments]
    if style == "PowerShell":
        return [word if re.search(r'(?<!\\)"', word) else word.replace('"', "") for word in arguments]
    return arguments


def spell(arguments, style):
    """Return the text of a command in one of the STYLES."""
    program, quote_value, separator, _is_bash = STYLES[style]
    return program + "".join(
        separator + word if re.fullmatch(r"--?[A-Za-z][\w-]*", word) else f" {quote_value(word)}" for word in arguments
    )
