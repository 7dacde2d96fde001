"""The suite's masker and the journal's hide the same credentials, and leave the same text readable."""

import gettext
import html
import json
import random
import re
import shlex
import traceback
from dataclasses import dataclass
from pprint import pformat
from urllib.parse import quote, urlencode

import pytest

from celery_accounting import secret_patterns
from celery_accounting.masking import list_secrets, mask_message
from comun import secrets
from comun.installation import ROOT
from comun.text import clean

MASKERS = {"suite": secrets.mask, "journal": lambda text: mask_message(text, ())}
each_masker = pytest.mark.parametrize("mask", MASKERS.values(), ids=MASKERS)

SECRET_NAMES = (
    *("password", "api_key", "MYSQL_PWD", "AUTHORIZATION", "PGPASSWORD", "passphrase", "db_pass", "clientSecret"),
    *("X-Api-Key", "APIKEY", "AWS_SECRET_ACCESS_KEY", "access_token", "credentials", "Cookie", "sessionid", "sid"),
    *("signature", "sig", "csrf", "XSRF-TOKEN", "jwt", "bearer", "auth", "pin", "otp", "cvv", "cvc", "salt"),
    *("SENTRY_DSN", "contraseña", "CLAVE", "privateKey", "keys"),
    *("llave", "apiLlave", "credenciales", "pswd", "pasword", "contra", "DBPASS"),
)
OTHER_NAMES = ("user", "monkey", "author", "shipping", "design", "HOME", "keyboard", "llavero", "contra_entrega")
MASKED = [
    # Python and JSON
    (
        "invalid payload: {'user': 'ana', 'password': 'one', 'api_key': 'two'}",
        "invalid payload: {'user': 'ana', 'password': '***', 'api_key': '***'}",
    ),
    ('{"pin":1234,"user":"ana"}', '{"pin":***,"user":"ana"}'),
    ('{\n  "token" :\n    "one"\n}', '{\n  "token" :\n    "***"\n}'),
    (r'"{\"password\": \"a\\\"b c\", \"n\": 1}"', r'"{\"password\": \"***\", \"n\": 1}"'),
    ("{b'password': b'one', 'n': 1}", "{b'password': b'***', 'n': 1}"),
    ("""{'password': "it's", 'n': 1}""", """{'password': "***", 'n': 1}"""),
    ("<QueryDict: {'password': ['a]b'], 'n': ['1']}>", "<QueryDict: {'password': ***, 'n': ['1']}>"),
    ("{'auth': ('ana', 'one'), 'n': 1}", "{'auth': ***, 'n': 1}"),
    ("{'credentials': {'a': {'b': 'one'}}, 'n': 1}", "{'credentials': ***, 'n': 1}"),
    ("[{'name': 'DB_PASSWORD', 'value': 'one'}]", "[{'name': 'DB_PASSWORD', 'value': '***'}]"),
    ("environ['API_KEY'] = 'one'", "environ['API_KEY'] = '***'"),
    # Reprs of objects, and pairs
    ("Login(user='ana', password='a b', n=1)", "Login(user='ana', password='***', n=1)"),
    ("Login(password=SecretStr('a) b'), pin=1234)", "Login(password=***, pin=***)"),
    ("[(b'authorization', b'Basic one'), (b'host', b'h')]", "[(b'authorization', b'***'), (b'host', b'h')]"),
    ('[["n", "1"], ["password", "one"]]', '[["n", "1"], ["password", "***"]]'),
    # Assignments and command lines
    ("user=ana&password=a%26b&token=c", "user=ana&password=***&token=***"),
    ("user[password]=one n=1", "user[password]=*** n=1"),
    ("Server=db;Pwd=a,b;Database=shop", "Server=db;Pwd=***;Database=shop"),
    ("MYSQL_PWD=one mysql shop", "MYSQL_PWD=*** mysql shop"),
    ('api_key = "a b"\nn = 1', 'api_key = "***"\nn = 1'),
    ("password='it's' n=1", "password='***' n=1"),
    ("['env', 'PGPASSWORD=a b', 'psql']", "['env', 'PGPASSWORD=***', 'psql']"),
    ("['login', '--password', 'one', '-v']", "['login', '--password', '***', '-v']"),
    ("login --token a1b2c3 -v", "login --token *** -v"),
    # Header lines, YAML, JavaScript and XML
    ("Authorization: Basic YW5h\r\nHost: h", "Authorization: ***\r\nHost: h"),
    (r"b'Host: h\r\nCookie: a=1; b=2\r\nAccept: */*'", r"b'Host: h\r\nCookie: ***\r\nAccept: */*'"),
    ("ValueError: Authorization: Token a1b2", "ValueError: Authorization: ***"),
    ("['curl', '-H', 'Authorization: Basic YW5h', 'h']", "['curl', '-H', 'Authorization: ***', 'h']"),
    ("X-Api-Key: one\nHost: h", "X-Api-Key: ***\nHost: h"),
    ("user: ana\npassword: two words\nn: 1", "user: ana\npassword: ***\nn: 1"),
    ("{ token: 'one', n: 1 }", "{ token: '***', n: 1 }"),
    ("wrong password 'a b' for ana", "wrong password '***' for ana"),
    ("invalid key: sk_live_4eC39H", "invalid key: ***"),
    ("sent Bearer a1b2c3d4e5", "sent Bearer ***"),
    ("<user>ana</user><password>a b</password>", "<user>ana</user><password>***</password>"),
    # Sentences that quote a secret, and keys that are one
    ("password: hunter2", "password: ***"),
    ("password: the quick fox", "password: ***"),
    ("INFO password: the quick fox", "INFO password: ***"),
    ("Invalid password: correct horse battery", "Invalid password: ***"),
    ("Could not reset password: hunter2 rejected", "Could not reset password: ***"),
    ("Could not set password: letmein for ana", "Could not set password: ***"),
    ("login using password: letmein", "login using password: ***"),
    ("{'password': ['Correct horse battery.']}", "{'password': ***}"),
    ("bad pair: ('password', 'letmein')", "bad pair: ('password', '***')"),
    ("fields: [('password', 'letmein')]", "fields: [('password', '***')]"),
    ("{'key': 'wJalrXUtnFEMI/K7MDENG/bPxRfiCY'}", "{'key': '***'}"),
    ("Incorrect API key provided: sk-Zak1234567890abcdefghijkl.", "Incorrect API key provided: ***."),
    ("refused ghp_Zak1234567890abcdefghijkl and AKIAIOSFODNN7EXAMPLE", "refused *** and ***"),
    # A slash in a URL's password
    ("no postgres://app:Zpw/k9Q@db:5432/shop now", "no postgres://***@db:5432/shop now"),
    ("postgres://app:123/k9Q@db/shop", "postgres://***@db/shop"),
    ("postgres://app:a@b/c@db/shop", "postgres://***@db/shop"),
    ("redis://:/a/b@cache/0;redis://:c/d@other/0", "redis://***@cache/0;redis://***@other/0"),
    ("https://ana:Zpw/k9Q@web/", "https://***@web/"),
    ("http://ana:one@web/ana@example.org", "http://***@web/ana@example.org"),
    # Cut short
    ("{'user': 'ana', 'password': 'on", "{'user': 'ana', 'password': '***"),
    ("{'auth': ('ana', 'on", "{'auth': ***"),
    ("ssword': 'x', 'api_key': 'two'}", "ssword': 'x', 'api_key': '***'}"),
]
READABLE = [
    "http://web:8080/ana@example.org",
    "http://[::1]:8080/ana@example.org",
    "['redis://cache:6379/0','ana@example.org']",
    "Could not reset password: SMTP server timed out after 30s",
    "Error al cambiar la contraseña: el usuario no existe",
    "Invalid password: too short",
    "Authorization: failed for order 1234",
    "Access denied for user 'app'@'db' (using password: YES)",
    "{'password': ['This field is required.']}",
    "{'password': [ErrorDetail(string='This field may not be blank.', code='blank')]}",
    "{'Bucket': 'photos', 'Key': 'a/cat.jpg'}",
    "get(key='2027/img01.png'), {'key': 'orders:17'}",
    "missing fields: ('password', 'email')",
    "task-1234567890abcdefghijkl needs sk-learn-compatible-estimator",
    "KeyError: 'password'",
    "KeyError: 'user_42'",
    "store key=suite:events type=string, key=platform type=hash",
    "InvalidTokenError: Signature has expired",
    "NoCredentials: Unable to locate credentials",
    "missing fields: ['password', 'email']",
    "login() missing 2 required positional arguments: 'password' and 'token'",
    "{'password': None, 'token': '', 'auth': False, 'keys': []}",
    "{'routing_key': 'celery', 'max_tokens': 100, 'token_type': 'bearer'}",
    "MONITOR_TOKEN_FILE=/run/secrets/token: no such file",
    "unknown key: 'colour'",
    "invalid token: expired 5 minutes ago",
    "Bearer authentication is required",
    "assert token == other",
    "auth: connection refused",
    "session-store: 127.0.0.1:6379",
    "shop.reset_password: 3 failed",
    "use --token or --password to log in",
    "targets.toml, line 3: password: unknown key",
    "line 4: headers.Authorization: $API_TOKEN is taken literally",
    'write token = "${API_TOKEN}"',
]


@each_masker
@pytest.mark.parametrize(("text", "masked"), [*MASKED, *((text, text) for text in READABLE)])
def test_a_value_is_masked_if_its_name_is_that_of_a_credential(mask, text, masked):
    assert mask(text) == mask(masked) == masked


@pytest.mark.parametrize("name", [*SECRET_NAMES, *OTHER_NAMES])
def test_a_name_means_the_same_in_the_environment_and_in_a_payload(name):
    outputs = [mask(repr({name: "canary"})) for mask in MASKERS.values()]
    outputs.append(mask_message("refused canary", list_secrets({name: "canary"})))
    assert {secrets.is_secret(name), *("canary" not in output for output in outputs)} == {name in SECRET_NAMES}


def test_a_password_with_a_slash_is_known_from_its_url():
    url = "postgres://app:Zpw/k9Q@db:5432/shop"
    assert list_secrets({"DATABASE_URL": url}) == secrets.list_url_secrets(url) == ["Zpw/k9Q"]


def test_the_working_directory_is_no_password():
    assert list_secrets({"PWD": "/srv/shop", "XDG_SESSION_CLASS": "user", "DBPASS": "canary"}) == ["canary"]


@dataclass
class Login:
    user: str
    password: str
    api_key: str


def format_traceback(message):
    return "".join(traceback.format_exception(ValueError(message)))


FORMS = {
    "repr": repr,
    "pformat": lambda payload: pformat(payload, width=200, indent=3),
    "json": json.dumps,
    "compact json": lambda payload: json.dumps(payload, separators=(",", ":"), ensure_ascii=False),
    "indented json": lambda payload: json.dumps({"body": [payload]}, indent=2),
    "pairs": lambda payload: repr(list(payload.items())),
    "bytes": lambda payload: repr({name.encode(): value.encode() for name, value in payload.items()}),
    "lists": lambda payload: repr({name: [value] for name, value in payload.items()}),
    "dataclass": lambda payload: repr(Login(*payload.values())),
    "form": urlencode,
    "shell": lambda payload: " ".join(f"{name}={shlex.quote(value)}" for name, value in payload.items()),
}
WRAPPERS = (str, repr, json.dumps, lambda text: repr(text.encode()), format_traceback)


def make_payload(chance):
    """Return a payload in whose two secrets a `Z` stands between all other characters."""
    values = ["Z" + "Z".join(chance.choices("a0-_./+=&?#%@:;,'\"\\ <>$*()[]{}\nñ😀", k=6)) + "Z" for _ in range(2)]
    return dict(zip(("user", "password", chance.choice(SECRET_NAMES[1:])), ("ana", *values), strict=True))


@each_masker
@pytest.mark.parametrize("form", FORMS)
def test_no_part_of_a_generated_secret_is_left_however_it_is_nested_or_cut(mask, form):
    chance = random.Random(form)
    for _round in range(300):
        text = FORMS[form](make_payload(chance))
        for wrap in chance.choices(WRAPPERS, k=0 if form == "shell" else 2):
            text = wrap(text)
        assert "ana" in mask(text), text
        assert "Z" not in mask(text).replace("AUTHORIZATION", ""), text
        assert "Z" not in mask(text[: chance.randrange(len(text))]).replace("AUTHORIZ", ""), text


@each_masker
@pytest.mark.parametrize("encode", [html.escape, quote])
def test_a_payload_in_a_page_or_a_url_is_masked(mask, encode):
    chance = random.Random(1)
    for _round in range(100):
        text = encode(chance.choice([repr, json.dumps])({"user": "ana", "password": make_payload(chance)["password"]}))
        assert "Z" not in mask(text), text


def test_no_cut_leaves_a_part_of_a_named_value():
    text = repr({"password": "ZZZ ZZZ", "n": 1, "auth": ("ZZ", "ZZ")})
    assert not any("Z" in clean(text, limit) for limit in range(len(text) + 1))


def test_the_suites_own_messages_stay_readable():
    with (ROOT / "comun/i18n/locale/en/LC_MESSAGES/suite.mo").open("rb") as file:
        catalogue = gettext.GNUTranslations(file)._catalog
    messages = [text for pair in catalogue.items() for text in pair if isinstance(text, str)]
    texts = [re.sub(r"\{(\w+)[^}]*\}", r"{\1}", message) for message in messages]
    assert [text for text in texts if list(secret_patterns.find_named_values(text))] == []


@pytest.mark.extended
@each_masker
@pytest.mark.parametrize(
    "unit",
    [
        *("token", "token ", "token=", "token:", "token: a ", "token='", 'token="a ', "'token', ", "token=(", "\\"),
        *("'token': [", "token=(a) ", "<token>", "Cookie: ", "--token ", "eyJ", "://", "Bearer ", ",", " ", "?a="),
        *("""token=["a" '""", "token=[[]", "://a:b/", "://a:/@", "sk-", "key='", "a password: a ", "'token': ['A "),
        *("mysql -p", "curl -u '", "Key (a)=(", "[SQL: ", "Duplicate entry '", "://a:"),
        *("a://b/", "a://b.c-", "ntfy://", "a+"),
    ],
)
@pytest.mark.timeout(120)
def test_a_repetitive_text_takes_linear_time(mask, unit):
    """In quadratic time, this length would take hours."""
    assert mask("token=x@" + unit * (300_000 // len(unit))).startswith("token=***")
