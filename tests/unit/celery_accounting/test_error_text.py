"""An exception is recorded with the words that code wrote, and without the values in them."""

import runpy
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pydantic
import pytest
import requests

from celery_accounting.effects.targets import generalise_key
from celery_accounting.error_text import describe_exception
from celery_accounting.standard_messages import mask_stored_error
from tests.support.planted_secrets import EXCEPTIONS, Planter
from tests.support.seeds import read_seeds

CANARY = "canary/Zq8 7x+é"
PATHS = [
    *("?appid=canary", "bot12345:AAcanaryZq87xyz/send", "users/canary", "canary.pdf"),
    *("o'canary@example.org", "canary%40example.org/tags", "Ana canary"),
]


class Refusing(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_error(500)


@pytest.fixture(scope="module")
def origin():
    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def record(function, *arguments):
    try:
        function(*arguments)
    except BaseException as exc:  # noqa: BLE001
        return describe_exception(exc)
    raise AssertionError


def load(folder, source):
    (folder / "shop.py").write_text(source, "utf-8")
    return runpy.run_path(str(folder / "shop.py"))


@pytest.mark.parametrize("seed", read_seeds("0-3"))
def test_a_message_keeps_its_words_and_loses_its_values(tmp_path, seed):
    failures = load(tmp_path, Planter(seed).write_failing_module())["FAILURES"]
    assert list(map(record, failures)) == list(EXCEPTIONS.values())


@pytest.mark.parametrize("word", ["card", "declined", "declined for", "closed", "timeout", "Forbidden", "total", "pay"])
def test_a_secret_that_the_program_also_has_is_masked(tmp_path, word):
    failures = load(tmp_path, Planter(0).write_failing_module())["FAILURES"]
    assert [record(fail, word) for fail in failures] == list(EXCEPTIONS.values())


@pytest.mark.parametrize(
    "statement",
    [
        *("eval(word)", "sys.exit(word)", "__import__(word)", "hashlib.new(word)", "b'a'.decode(word)"),
        *("[].index(word)", "dict().get(**{word: 1})", "format(1, word)", "datetime.date.fromisoformat(word)"),
        *("raise OSError(2, word)", "raise ExceptionGroup(word, [ValueError(word)])", "word.encode('ascii')"),
        *("uuid.UUID(word)", "ipaddress.ip_address(word)", "json.loads(word)", "http.HTTPStatus(word)"),
        *(
            "warnings.simplefilter('error'); warnings.warn('no user ' + word)",
            "(x for x in ()).throw(OSError(f'a {word}'))",
        ),
    ],
)
def test_no_error_of_python_shows_a_value(tmp_path, statement):
    source = f"import datetime, hashlib, http, ipaddress, json, sys, uuid, warnings\ndef fail(word):\n    {statement}"
    assert "mpeta" not in record(load(tmp_path, source)["fail"], "trompetañ")


def test_a_login_that_the_source_spells_out_is_masked():
    def fail():
        raise OSError("no amqp://ana:p@ss@host/")

    assert record(fail) == "OSError: no amqp://***@host/"


def test_a_message_that_cannot_be_read_leaves_the_type():
    class Broken(Exception):
        def __str__(self):
            raise RuntimeError

    assert describe_exception(Broken()) == "Broken"


@pytest.mark.parametrize(("is_listening", "cause"), [(True, "500 Server Error"), (False, "Connection refused")])
@pytest.mark.parametrize("path", PATHS)
def test_an_error_of_requests_keeps_its_cause_and_not_its_address(origin, is_listening, cause, path):
    url = f"{origin if is_listening else 'http://127.0.0.1:1'}/{path}"
    text = record(lambda: requests.get(url, timeout=9).raise_for_status())
    assert "canary" not in text
    assert cause in text[:200]


@pytest.mark.parametrize(
    "exc",
    [
        KeyError(CANARY),
        ValueError(CANARY.encode()),
        OSError("password canary/1 was refused"),
        OSError("404 for /t/canary"),
        OSError("Invalid header value b'Bearer canary-0123\\n'"),
    ],
)
def test_a_message_that_no_source_explains_is_masked(exc):
    assert "canary" not in describe_exception(exc)
    assert "***" in describe_exception(exc)


@pytest.mark.parametrize(
    "command",
    [
        ["/usr/bin/convert", "canary"],
        ("convert", "' timed out after canary"),
        "convert 'it' \ncanary",
        ["convert", *["canary"] * 1_000],
    ],
)
def test_a_failed_command_keeps_only_its_program(command):
    for error in (subprocess.CalledProcessError(-9, command), subprocess.TimeoutExpired(command, 5)):
        assert "convert" in describe_exception(error)
        assert "canary" not in describe_exception(error) + describe_exception(ValueError(f"failed: {error!r}"))


def test_a_failed_command_keeps_its_exit_status():
    error = subprocess.CalledProcessError(3, "NAME=canary convert")
    assert describe_exception(error) == "CalledProcessError: Command '***' returned non-zero exit status 3."


@pytest.mark.parametrize(
    "text",
    [
        "PaymentError: §",
        "OSError: [Errno 28] No space left on device: '§'",
        "OperationalError: database is locked",
        'IntegrityError: duplicate key value violates unique constraint "people_pkey"',
        "IntegrityError: (1062, \"Duplicate entry '§' for key 'name'\")",
        "SMTPDataError: (554, b'5.7.1 §')",
        "HTTPError: 503 Server Error: Service Unavailable for url: §",
        "WorkerLostError: Worker exited prematurely: signal 15 (SIGTERM)",
        "SystemExit: -241",
        "not requeued: acknowledged before",
    ],
)
def test_a_stored_error_keeps_only_its_standard_message(text):
    masked = text.replace("§", "***")
    assert mask_stored_error(text.replace("§", "card 4111 of trompeta")) == mask_stored_error(masked) == masked


def test_a_validation_error_keeps_its_fields_and_their_faults():
    order = pydantic.create_model("Order", amount=int, card=int)
    recorded = record(order.model_validate, {"card": "canary"})
    assert recorded.startswith("ValidationError: 2 validation errors for Order\namount\n  Field required [type=missing")
    assert "card\n  Input should be a valid integer" in recorded
    assert "canary" not in recorded


def test_a_secret_of_the_code_is_not_part_of_an_effects_name(tmp_path):
    source = tmp_path / "tasks.py"
    source.write_text('URL = "/notify/" + os.getenv("HOOK_TOKEN", "correct-horse")\nAPI_SECRET = "salvia"\n')
    assert generalise_key("notify:correct-horse:salvia", (str(source),)) == "notify:*:*"
