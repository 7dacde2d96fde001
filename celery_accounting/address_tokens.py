"""Find the tokens in addresses such as `tgram://TOKEN/CHAT`, which have them in place of a host or a path."""

from __future__ import annotations

import re
from collections.abc import Iterator
from urllib.parse import unquote

from celery_accounting.secret_patterns import DISTINCTIVE

# Schemes whose host and path only say where something is, also as one side of a `+`.
_LOCATION_SCHEME = re.compile(
    r"https?|wss?|tcp|udp|tls|ssl|dns|ping|icmp|grpcs?|unix|socket|file|filesystem|s?ftps?|ssh|git|smtps?|ldaps?"
    r"|socks[45][ah]?|rediss?|valkeys?|sentinel|(?:py)?amqps?|librabbitmq|kafka|nats|mqtts?|sqs|rpc|memory|cache"
    r"|memcached|db|sqla|sqlite3?|postgres(?:ql)?|postgis|mysql|mariadb|mssql|oracle|mongodb|cassandra|clickhouse"
    r"|elasticsearch|dynamodb|s3a?|gs|gcs|hdfs|docker"
)
# Whoever knows such an address can post to it, even if its token or topic is a plain word.
_NOTIFIER_SCHEME = re.compile(
    r"tgram|telegram|slack|discord|pover|pbul|ntfys?|gotifys?|msteams|gchat|mmosts?|pagerduty|opsgenie"
)
_SCHEME = re.compile(r"(?:\\[nrt]|(?<![A-Za-z0-9+]))([A-Za-z0-9+]{1,64})://")
_REST = re.compile(r"""[^\s'"`<>\\\0${»”]*""")  # up to a quote or a variable
_PUNCTUATION = ".,;:)]}"  # of the sentence around an address
_LOGIN = re.compile(r"[^/?#]*@")
_PART = re.compile(r"[^/:@?&=,;#]+")
_WORD = r"(?:[A-Z]?[a-z]{1,15}\d{0,3}|\d{1,15})"
_NAME = re.compile(rf"[+-]?{_WORD}(?:[_.-]{_WORD})*")  # `db1.example.org`, `night-shift` or a phone number
_HOST_OR_WORD = re.compile(rf"[+-]?{_WORD}|[a-z\d-]{{1,63}}(?:\.[a-z\d-]{{1,63}})*\.(?:[a-z]{{2,15}}|\d{{1,3}})")
# The web addresses that `slack://` and `discord://` stand for.
_WEBHOOK = re.compile(r"(?:hooks\.slack\.com/(?:services|workflows|triggers)|discord(?:app)?\.com/api/webhooks)/")


def find_address_tokens(text: str) -> Iterator[tuple[int, int]]:
    """Yield the span of each address from its first token to its end. For a known notifier, that is all of it."""
    for start, end, is_notifier in _find_private_addresses(text):
        login = None if is_notifier else _LOGIN.match(text, start, end)  # `find_logins` has it, and keeps the host
        for part in _PART.finditer(text, login.end() if login else start, end):
            if _is_token(part[0]) or (is_notifier and any(map(str.isalnum, part[0]))):
                yield part.start(), end
                break


def list_address_tokens(text: str) -> list[str]:
    """Return the tokens of a text's addresses, to mask them also where they are quoted alone."""
    tokens = []
    for start, end, is_notifier in _find_private_addresses(text):
        for part in _PART.findall(text, start, end):
            is_topic = is_notifier and len(part) >= DISTINCTIVE and not _HOST_OR_WORD.fullmatch(part)
            if is_topic or _is_token(part):
                tokens += [part, unquote(part)]
    return tokens


def _is_token(part: str) -> bool:
    return len(part) >= DISTINCTIVE and not (_NAME.fullmatch(part) or _HOST_OR_WORD.fullmatch(part))


def _find_private_addresses(text: str) -> Iterator[tuple[int, int, bool]]:
    """Yield the span of each address that may hold a token, after its scheme, and whether it is a known notifier's."""
    schemes = list(_SCHEME.finditer(text)) if "://" in text else []
    limits = [*(scheme.start() for scheme in schemes[1:]), len(text)]
    for scheme, limit in zip(schemes, limits):
        start = scheme.end()
        rest = _REST.match(text, start, limit)
        end = start + len(rest[0].rstrip(_PUNCTUATION)) if rest else start
        name = scheme[1].lower()
        if webhook := _WEBHOOK.match(text, start, end):
            yield webhook.end(), end, True
        elif not any(map(_LOCATION_SCHEME.fullmatch, name.split("+"))):
            yield start, end, bool(_NOTIFIER_SCHEME.fullmatch(name))
