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

from celery_accounting.masking import list_secrets, mask_message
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


@pytest.mark.parametrize("mask", [secrets.mask, mask_message])
@pytest.mark.parametrize(
    ("address", "masked"),
    [
        ("tgram://123456789:AAHdqTcvCH1vGWJxfSeofSAs0K5PALDsaw/-1001234", "tgram://***"),
        ("slack://T1JJ3T3L2/A1BRTD4JD/TIiajkdnlazkcOXrIdevi7FQ/#ops", "slack://***"),
        ("discord://4174216298/JHMHI8qBe7bk2ZwO5U711o3dV_js", "discord://***"),
        ("pover://uQiRzpo4DXghDmr9QzzfQu27cmVRsG@azGDORePK8gMaC0QOYAMyEEuzJnyUi", "pover://***"),
        ("NTFYS://alerts", "NTFYS://***"),  # the topic is the credential
        ("sendgrid://SG.x7Kq2mPzW4.b9Rt5Yh:ana", "sendgrid://***"),
        ("unheard-of://push1.example.org:8443/x7Kq2mPzW4/ops", "unheard-of://push1.example.org:8443/***"),
        ("unheard://ana:x7Kq2mPzW4@push/ops/b9Rt5YhLw2", "unheard://***@push/ops/***"),
        ("redis://db/0,prowl://0123456789abcdef0123", "redis://db/0,prowl://***"),
        ("https://hooks.slack.com/services/T1JJ3T3L2/A1BRTD4JD/TIiajkdnl", "https://hooks.slack.com/services/***"),
        ("redis://localhost:6379/0", None),
        ("sqlite:///app.db", None),
        ("sqlite:////tmp/tmpx7Kq2mPz/app.db", None),
        ("db+postgresql://3f9a1c7e02bd/Shop_v2x", None),
        ("redis+socket:///tmp/x7Kq2mPzW4/broker.sock", None),
        ("http://shop:8000/orders/x7Kq2mPzW4", None),
        ("unheard://10.0.0.12:9000/night-shift/Reports", None),
        ("tgram://…", None),
    ],
)
def test_a_token_is_masked_under_any_scheme_and_a_location_is_not(mask, address, masked):
    for text in ("({}), which failed", "Error('a\\n{}')"):
        assert mask(text.format(address), []) == text.format(masked or address)


def test_the_agent_masks_a_variables_token_where_it_is_quoted_alone():
    known = list_secrets({"NOTIFY": "gotify://push.example.org/A1b2C3d4.e5 redis://cache-main:6379/0"})
    message = "push.example.org refused A1b2C3d4.e5 for cache-main"
    assert mask_message(message, known) == "push.example.org refused *** for cache-main"
