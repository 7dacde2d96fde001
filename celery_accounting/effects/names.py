"""All that the recorder of effects guesses from the application's names and words, in English or Spanish.

The suite makes its own guesses from the records. These need what no record holds, such as a value or an unmasked URL.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from enum import Enum, auto
from functools import lru_cache

_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")  # in `last_seen`, `lastSeen` or `LAST SEEN`
_LEASE_NAME = re.compile(r"(?i)(?<![a-z])(?:leas|lock|claim|until|expir|heartbeat|reserv|bloque|hasta|caduc|vence)")
_KEY_NAME = re.compile(r"(?:.*_)?(?:id|pk|uid|uuid|key)")
_FAILURE_WORD = re.compile(r"(?i)fail(?:ed|ure|\b)|error|exception|fall(?:[oó]|id[ao])")
_STATE_NAME = re.compile(r"(?i)(?:state|status|code|estado)$")
_SETBACK_WORD = re.compile(
    r"""(?ix) (?<![a-z]) (?:
        (?:un|not.?) (?:sent|deliver|paid|reach|avail|success) | bounce | declin | reject | refus | abort | cancel
        | timed?.?out | retry | (?:re)?queued | pending | defer | (?:dead|review) (?![a-z]) | unable | could.?no?.?t
        | no.se.pudo | no.? (?:enviad|entregad|pagad) | rebot | rechaz | reintent | pendiente
        | revis(?:ar|i[oó]n)
    )"""
)
_INABILITY = re.compile(r"(?i)(?<![a-z])(?:could.?no?.?t|unable|no.se.pudo)")
_MESSAGE_NAME = re.compile(
    r"(?i)(?:^|[._])(?:text|message|msg|content|subject|title|summary|body|details?|mensaje|texto|asunto|titulo)?$"
)
_OUTCOME_NAME = re.compile(
    r"""(?ix)
    (?: state | status | event | type | kind | level | severity | result | outcome | action
      | estado | evento | tipo | nivel | resultado ) $
    | (?: ^ | \. ) (?: fail(?!.?over) | err | exception | fall[oi] )  # `error.code`, not `primary_error`
    """
)
_ASIDE_NAME = re.compile(r"(?i)meta|primar|previous|original|first|fallback|fail.?over|backup|anterior|respaldo")
_SUCCESS_NAME = re.compile(r"(?i)(?<![a-z])(?:ok|success|succeeded|sent|delivered|exito|enviad[oa]|entregad[oa])$")
_FLAG = re.compile(r"(?i)|1|x|true|yes|ok|done|sent|[a-z]+(?:ed|[ai]d[ao])")
_IDEMPOTENCY_HEADER = re.compile(r"idempoten|^paypal-request-id$|^repeatability-request-id$")
_AWS_READ = re.compile(
    r"(?:Batch|Transact|Admin)?(?:Get|List|Describe|Query|Scan|Search|Lookup|Decrypt|Encrypt|AssumeRole)"
)
_WRAPPED_NAMES = frozenset(("f", "fn", "fun", "func", "function", "view", "view_func", "wrapped"))
_ADAPTER_NAME = re.compile(r"(?:^|_)(?:wrap|wrapper|wrapped|inner|decorated|decorator|middleware)(?:_|$)")
_SETTINGS = re.compile(r"(?:^|[._])(?:settings|config|conf|constants)(?:$|[._])")

# The patterns below search a name's words, in lower case and joined by spaces.
_HEADED_BY_TIME = re.compile(
    r"""
    \b (?: at | ts | time | timestamp | date | epoch ) (?: \ (?: ms | us | ns | utc ) )? $
    | ^ (?: fecha | hora ) \b
    """,
    re.VERBOSE,
)
_TIME = re.compile(
    r"""
    \b (?:
        ts | [acm]?time | (?:time)?stamps? | (?:date|unix)time | dates? | epoch | unix | utc | clock | now | when
        | since | until | deadlines? | eta | ttl | iat | nbf | exp$ | expir[a-z]+ | heartbeats? | seen
        | (?: created | updated | modified | deleted | started | finished | touched | synced | scheduled ) (?:at)?
        | [a-z]+ed\ on | valid\ (?: from | to ) | (?: not | run | retry )\ (?: before | after )
        | (?: last | next )\ ?(?: run | login | sync | update | access | activ[a-z]+ | attempt | retry | ping | seen )
        | fechas? | hora | tiempo | momento | instante | ahora | cuando | desde | hasta | latido | visto
        | vence | vencimiento | caduca | caducidad | (?: cre | actualiz | modific ) (?: ad[oa] | acion )
        | [a-z]+[ai]d[oa]\ e[nl] | (?: ultim | proxim )[oa]\ (?: acceso | conexion | ejecucion | intento | vez )
    ) \b
    """,
    re.VERBOSE,
)
_AMOUNT = re.compile(
    r"""
    \b (?:
        balance | amount | total | sum | count | counter | price | points | cents | credits | quantity | bytes | size
        | saldo | importe | monto | suma | contador | precio | puntos | centavos | creditos | cantidad
    ) \b
    """,
    re.VERBOSE,
)
_IDENTIFIER = re.compile(r"\b(?:id|by|number|por|numero)$")
_PROCESS = re.compile(r"\b(?:pid|process|proceso|worker|lock|locked|bloqueo)\b")
_PAYMENT = re.compile(
    r"""
    charge | billing | refund | transfer | debit | withdraw | cobro | reembolso
    | pay (?= ment | out | pal | roll | able | (?: ee | er | in )? s? \b ) | (?: \bcard | pago ) (?= s? \b )
    """,
    re.VERBOSE,
)


class Meaning(Enum):
    """What a name says that its number is."""

    TIME = auto()  # `updated_at`, `lastSeen`
    AMOUNT = auto()  # `balance`
    PROCESS = auto()  # `worker_pid`
    MIXED = auto()  # its words disagree: `updated_balance`
    NONE = auto()  # `value`


@lru_cache(maxsize=1_024)
def read_meaning(name: str) -> Meaning:
    """Return what a name says. Only whole words count, so `format` does not end in `at`."""
    unaccented = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode()
    words = " ".join(_WORD.findall(unaccented)).lower()
    if _HEADED_BY_TIME.search(words):
        return Meaning.TIME
    if _TIME.search(words):
        return Meaning.MIXED if _AMOUNT.search(words) or _IDENTIFIER.search(words) else Meaning.TIME
    if _AMOUNT.fullmatch(words.rpartition(" ")[2]):
        return Meaning.AMOUNT
    return Meaning.PROCESS if _PROCESS.search(words) else Meaning.NONE


def is_lease_name(column: str) -> bool:
    """Return whether a column is named like a time that claims its row: `locked_until`."""
    return bool(_LEASE_NAME.search(column))


def is_key_name(column: str) -> bool:
    """Return whether a column is named like a generated key: `order_id`."""
    return bool(_KEY_NAME.fullmatch(column))


def is_state_name(field: str) -> bool:
    """Return whether a field's number is a state, as in `status_code`. Any other may be an id or a duration."""
    return bool(_STATE_NAME.search(field))


def is_done_mark(value: str) -> bool:
    """Return whether a value in Redis only says that something happened: `1`, `sent` or `enviado`."""
    return bool(_FLAG.fullmatch(value))


def is_idempotency_header(name: str) -> bool:
    """Return whether a header, in lower case, lets a service ignore a repeated call: `idempotency-key`."""
    return bool(_IDEMPOTENCY_HEADER.search(name))


def is_aws_read(operation: str) -> bool:
    """Return whether an operation of AWS changes nothing: `BatchGetItem`."""
    return bool(_AWS_READ.match(operation))


def is_adapter_name(function: str) -> bool:
    """Return whether a function is named like a decorator's inner one: `_wrapped_view`."""
    return bool(_ADAPTER_NAME.search(function))


def has_wrapped_function(variables: Iterable[str]) -> bool:
    """Return whether one of a closure's variables is named like a decorated function: `func`."""
    return bool(_WRAPPED_NAMES.intersection(variables))


def is_settings_module(name: str) -> bool:
    """Return whether a module is named like one of settings: `shop.config.production`."""
    return bool(_SETTINGS.search(name))


def is_failure_report(field: str, text: str) -> bool:
    """Return whether a call's field says that the call is about a failure, as `status: failed` or `error: timeout` do.

    A second provider may be told why it is asked, as in `note: primary failed`. That is no report.
    """
    if _ASIDE_NAME.search(field):
        return False
    if _MESSAGE_NAME.search(field):
        return bool(list_failure_words(f"{field} {text}") or _INABILITY.search(text))
    return bool(_OUTCOME_NAME.search(field) and list_failure_words(f"{field} {text}"))


def list_failure_words(text: str) -> list[str]:
    """Return the words of a text that report a failure: `failed` in `delivery_failed`."""
    return _FAILURE_WORD.findall(text)


def list_setback_words(name: str, value: str | int) -> list[str]:
    """Return what may say that work is not done: `bounced`, `sent = False`, or any number as a state."""
    if isinstance(value, str):
        return _SETBACK_WORD.findall(value)
    return [str(value)] if is_state_name(name) or (not value and _SUCCESS_NAME.search(name)) else []


def find_payment_word(text: str) -> str:
    """Return the first of a few fixed words that names a payment, or "": `pay` for `createPayment`.

    Letters beside a digit do not count, since a random id such as `x7Pay2` may spell anything.
    """
    names = [name for name in re.split(r"[\W_]", text) if name.isalpha()]
    words = _WORD.findall(" ".join(names))
    match = _PAYMENT.search(" ".join(words).lower())
    return match[0] if match else ""
