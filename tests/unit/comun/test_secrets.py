"""The masker: every spelling of a secret, and nothing else."""

import html
import json
import logging
import random
import re
import shlex
from urllib.parse import quote, quote_plus

import markupsafe
import pytest

from celery_accounting.masking import mask_message
from comun import secrets
from comun.i18n.language import _
from comun.log_lines import LONGEST_TRACE, CleanRecord
from comun.text import clean, clean_lines, csv_cell, markdown

ENCODERS = {
    "plain": str,
    "url": lambda text: quote(text, safe=""),
    "url in lower case": lambda text: re.sub("%..", lambda escape: escape[0].lower(), quote(text)),
    "url in a url": lambda text: quote(quote(text, safe=""), safe=""),
    "form": quote_plus,
    "json": json.dumps,
    "json of php": lambda text: json.dumps(text).replace("/", "\\/"),
    "json in json": lambda text: json.dumps(json.dumps(text)),
    "regex": re.escape,
    "regex in json": lambda text: json.dumps(re.escape(text)),
    "repr": repr,
    "repr of bytes": lambda text: repr(text.encode()),
    "html": html.escape,
    "jinja": lambda text: str(markupsafe.escape(text)),
    "shell": shlex.quote,
}


@pytest.mark.parametrize("encoder", ENCODERS)
@pytest.mark.parametrize("mask", [secrets.mask, mask_message])
def test_a_secret_is_masked_however_it_is_escaped(mask, encoder):
    chance = random.Random(encoder)
    for _round in range(50):
        secret = "Kq7" + "".join(chance.choices("aZ09-_./+=&?#%@:;'\"\\ <>$*()[]{}|^\nñ€😀", k=8)) + "Wz4"
        masked = mask(f"before {ENCODERS[encoder](secret)} after", [secret])
        assert re.fullmatch(r"""before b?["'\\]*\*\*\*["'\\]* after""", masked), secret


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("500 for url: http://h/echo?api_key=abc&city=Cali", "500 for url: http://h/echo?api_key=***&city=Cali"),
        ("url: /a?x=1&amp;X-Amz-Signature=abc (Caused", "url: /a?x=1&amp;X-Amz-Signature=*** (Caused"),
        ("no amqp://ana:p@ss@host/", "no amqp://***@host/"),
        ("host=db password=abc user=ana", "host=db password=*** user=ana"),
        ("bad eyJhbGciOiJ9.eyJzdWIiOjF9.c2ln", "bad ***"),
        ("https://h/@ana?monkey=1 routing_key=celery", None),
        ("http://h?to=ana@example.org", None),
        ('{"url":"http://h","to":"a@b"}', None),
    ],
)
def test_credentials_in_addresses_need_no_registration(text, masked):
    assert secrets.mask(text) == secrets.mask(secrets.mask(text)) == (masked or text)


def test_a_short_secret_is_masked_only_as_a_word():
    assert secrets.mask("test, latest, a%20test, testing", ["test", "a"]) == "***, latest, a%20***, testing"


def test_each_of_a_thousand_secrets_is_found():
    chance = random.Random(1)
    values = [f"tok/{chance.getrandbits(64):x}" for _ in range(1_000)] + ["a-b-c-d-e"]
    secrets.register(*values)
    assert {secrets.mask(f"x{quote(value, safe='')}y") for value in values} == {"x***y"}


def test_overlapping_secrets_leave_nothing():
    assert secrets.mask("<abcdefgh12345678zz>", ["abcdefgh1234", "12345678zz"]) == "<***>"


def test_no_cut_leaves_a_part_of_a_secret():
    secrets.register("QQQQ-canary-QQQQ")
    text = "ab QQQQ-canary-QQQQ cd QQQQ-canary-QQQQ"
    assert not any("Q" in clean(text, limit) for limit in range(len(text) + 1))


def test_every_way_out_masks_a_registered_secret():
    secrets.register("Bearer canary-0123456789")
    text = "got canary-0123456789"
    message = _("respuesta {code}", code=ValueError(text))
    record = CleanRecord("name", logging.ERROR, "", 0, "%s %r " + text, (text, text.encode()), None)
    record.exc_text = text + "x" * (LONGEST_TRACE - 14)
    outputs = (clean(text), clean_lines(text), markdown(text), csv_cell(text), message, message.values)
    assert "0123" not in repr((outputs, record.getMessage(), record.exc_text))


@pytest.mark.parametrize(
    ("url", "masked"),
    [
        ("redis://:se?cret@h/0?db=1", "redis://***@h/0"),
        ("amqp://ana:se/cret@h/v", "amqp://***@h/v"),
        ("https://ana:secret@h/@ana?to=a@b#secret", "https://***@h/@ana"),
        ("http://h:80?to=a@b", "http://h:80"),
    ],
)
def test_an_address_for_display_has_no_login_or_query(url, masked):
    assert secrets.mask_url(url) == masked


def test_a_private_address_may_hold_a_token_anywhere():
    url = "https://ana:p%40ss@h/services/T0123ABCD?code=Zx81kkQ2&v=2&key=abc"
    named = {"p@ss", "YW5hOnBAc3M=", "abc"}
    assert set(secrets.list_url_secrets(url)) == named
    assert set(secrets.list_url_secrets(url, is_private=True)) == {*named, "T0123ABCD", "Zx81kkQ2"}
