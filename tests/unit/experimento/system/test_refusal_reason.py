"""A refusal is described in the application's own words, and gets a kind only if the response shows one."""

import json

import pytest
from werkzeug.exceptions import BadRequest, TooManyRequests

from comun.secrets import register
from experimento.system.request.answers import Answer
from experimento.system.request.refusal_reason import RefusalKind, read_refusal

TAKEN = "That name is already taken."
PAGE = """<!doctype html><title>Duplicate an order</title><script>var csrf = "<p class=error>x</p>"</script>
<nav><a class="text-danger">Log out</a></nav><p>Already registered?<form><input name="csrf_token">{}</form>"""


def read(status, body="", headers=None, **options):
    text = body if isinstance(body, str) else json.dumps(body)
    return read_refusal(Answer(status, text.encode(), headers or {}), 0.0, **options)


@pytest.mark.parametrize(
    "markup",
    [
        '<ul class="errorlist nonfield"><li>{}</ul>',  # Django
        '<p class=errornote>Correct it.</p><div class="form-row errors"><ul class=errorlist><li>{}</ul><input></div>',
        '<span id="error_1_id_name" class="invalid-feedback"><strong>{}</strong></span>',  # crispy
        '<div><input class="is-invalid"><div class="invalid-feedback">{}</div></div>',
        '<div class="has-error"><label>Name</label><input><span class="help-block">{}</span></div>',
        '<div class="alert alert-danger"><button>Close</button>{}</div>',
        '<ul class="flashes"><li class="success">Welcome<li>{}</ul>',
        '<div role="alert">{}</div>',
    ],
)
def test_the_error_of_a_form_is_found_in_a_page_with_status_200(markup):
    reason = read(200, PAGE.format(markup.format(TAKEN)))
    assert (reason.kind, reason.words, reason.shows_error) == (RefusalKind.DUPLICATE, TAKEN, True)


@pytest.mark.parametrize(
    "markup",
    [
        '<div class="alert alert-success" role="alert">{}</div>',
        '<div class="error" style="display: none">{}</div>',
        '<div><input><div class="invalid-feedback">{}</div></div>',  # hidden until a script marks the field
        '<span class="text-danger">*</span>',
    ],
)
def test_a_page_without_a_visible_error_is_described_by_its_title(markup):
    reason = read(200, PAGE.format(markup.format(TAKEN)))
    assert (reason.kind, reason.words, reason.shows_error) == (RefusalKind.OTHER, "Duplicate an order", False)


@pytest.mark.parametrize(
    ("status", "body", "kind", "words"),
    [
        (400, {"name": [TAKEN], "password": ["Too short."]}, "duplicate", f"[name] {TAKEN}; [password] Too short."),
        (422, {"detail": [{"loc": ["body", "age"], "msg": "Too low", "input": "a b"}]}, "other", "[age] Too low"),
        (409, {"type": "about:blank", "title": "Conflict", "detail": "Out of stock"}, "other", "Out of stock"),
        (200, {"data": None, "errors": [{"message": TAKEN, "path": ["join"]}]}, "duplicate", TAKEN),
        (200, {"data": {"join": {"ok": False, "message": TAKEN}}}, "duplicate", TAKEN),
        (200, {"errors": [], "title": "Rate limits"}, "other", "Rate limits"),
        (403, {"detail": "You do not have permission."}, "other", "You do not have permission."),
        (403, {"message": "API rate limit exceeded"}, "rate_limit", "API rate limit exceeded"),
        (401, {"msg": "Expired"}, "session", "Expired"),
        (400, "This coupon has expired", "other", "This coupon has expired"),
        (400, "Ya existe un usuario así.", "duplicate", "Ya existe un usuario así."),
        (
            400,
            BadRequest("The CSRF token is missing.").get_body(),
            "session",
            "Bad Request: The CSRF token is missing.",
        ),
        (429, TooManyRequests("5 per 1 minute").get_body(), "rate_limit", "Too Many Requests: 5 per 1 minute"),
        (500, "<h1>Error</h1><pre class=exception_value>duplicate key</pre>", "duplicate", "Error: duplicate key"),
        (500, "OSError\nAddress already in use\n\nSettings: CSRF", "other", "OSError Address already in use"),
        (500, "\x89PNG\0", "other", ""),
    ],
)
def test_a_refusal_has_its_kind_and_the_applications_words(status, body, kind, words):
    reason = read(status, body)
    assert (reason.kind, reason.words) == (kind, words)


@pytest.mark.parametrize(
    ("location", "usual", "kind"),
    [
        ("/admin/login/?next=/orders/", "^/orders/", "session"),
        ("/auth/login", "^/auth/login", "other"),
        ("/auth/register?next=/login", "", "other"),
        ("https://login.example", "", "other"),
    ],
)
def test_only_an_unusual_redirect_to_a_login_page_is_an_expired_session(location, usual, kind):
    assert read(302, headers={"Location": location}, usual_redirect=usual).kind == kind


@pytest.mark.parametrize(
    ("value", "seconds"),
    [("30", 30), ("0", 0), ("Sun, 06 Nov 1994 08:50:00 GMT", 60), ("soon", None), ("-1", None), ("1e999", None)],
)
def test_retry_after_is_read_by_the_servers_clock(value, seconds):
    reason = read(429, headers={"retry-after": value, "Date": "Sun, 06 Nov 1994 08:49:00 GMT"})
    assert reason.retry_after == seconds
    assert ("Retry-After" in reason.describe()) == (seconds is not None)


def test_the_words_are_masked_escaped_and_short():
    register("k9-very-private-7")
    words = read(400, "<p class=error>k9-very-private-7 \x1b[2J" + "long " * 500).words
    assert "private" not in words
    assert "\x1b" not in words
    assert len(words) < 250


@pytest.mark.parametrize("piece", ["<div class=error>", "[", '{"error":', "<![x"])
def test_a_malformed_body_is_no_error(piece):
    assert read(400, piece * 900).kind is RefusalKind.OTHER


@pytest.mark.parametrize(
    ("status", "body", "remaining", "is_limit"),
    [
        (200, "<title>Too Many Requests - Forum</title>", "", True),
        (200, "<h1>429 - Too Many Requests</h1>", "", True),
        (200, "<title>Too many requests slow my site - Forum</title>", "", False),
        (500, "", "0", True),
        (500, "", "3", False),
        (422, "", "0", False),  # the last request that the limit allows
    ],
)
def test_a_rate_limit_is_recognised_without_its_status(status, body, remaining, is_limit):
    reason = read(status, body, {"X-RateLimit-Remaining": remaining})
    assert (reason.kind is RefusalKind.RATE_LIMIT) == is_limit
