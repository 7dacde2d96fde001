"""Guess from names and values which fields must be unique, and which ones repeat another field."""

import re
from collections.abc import Collection, Sequence

from experimento.system.request.request_fields import RequestField
from experimento.system.request.request_values import RequestPart
from experimento.system.request.shapes import MAIL_ADDRESS, UUID

# The patterns match the words of a name, joined by spaces.
_CONFIRMATION = re.compile(r"confirm\w*|repeat\w*|repetir|again|retype|re|verify")
_CREDENTIAL = re.compile(
    r"csrf|xsrf|token|passw|secret|captcha|signature|contrase|\b(?:pass|pwd|clave|t?otp|pin|mfa|session)\b"
)
_EXISTING = re.compile(
    r"\b(?:from|sender|reply|current|old|existing|referr\w+|inviter|by|parent|owner|author|assignee|manager|role|type"
    r"|country|postal|zip|currency|lang|language|locale|region|state|status|plan|action|format|mode|pais|moneda)\b"
)
_DOCUMENT = r"(?:order|invoice|booking|ticket|tracking|transaction|serial|reference|pedido|factura)"
_UNIQUE = re.compile(
    rf"""(?:^|\ )(?:
        user\ ?name | nick(?:\ ?name)? | handle | (?:screen|login|account)\ name | slug | subdomain
      | (?:coupon|voucher|promo|discount|cup[oó]n)(?:\ ?code)? | code | c[oó]digo | reference | referencia
      | {_DOCUMENT}\ ?(?:number|num|no|nr|ref|code) | n[uú]mero\ (?:de\ )?{_DOCUMENT}
      | (?:order|external|transaction)\ ?id | idempotency\ key | (?P<account>user|login|usuario)
    )$""",
    re.VERBOSE,
)
_GENERIC = ("code", "codigo", "código", "slug")  # `product_code` and `category.slug` name something that exists
_ENVELOPE = re.compile(
    rf"(?:{_DOCUMENT}|coupon|voucher|promo|discount|short|unique|new|url|form|data|attribute|input|variable|payload"
    r"|param|post|article|page|account|user|profile|signup)s?"
)
_UNIQUE_COLLECTION = re.compile(r"(?:coupon|voucher|code|slug|username)s?")
_PASSWORD = re.compile(r"passw|contrase", re.IGNORECASE)
_ACCOUNT_NAME = re.compile(r"(?:u|local|short|display|public|member|profile)?[-_]?name|alias|pseudo", re.IGNORECASE)
_SLUG = re.compile(r"(?=.*[a-z])[a-z\d]+(?:-[a-z\d]+)+")
_COLLECTION = re.compile(r"(?!(?:account|setting|task|job|action|(?:web)?hook)s$)[a-z_-]+s|page|post|article|blog|wiki")
_ACTION = re.compile(
    r"sign|log|login|signup|register|reset|forgot|change|confirm|verify|validate|(?:re)?send|create|add|update|edit"
    r"|delete|remove|cancel|check|submit|upload|download|import|export|generate|run|start|stop|sync|refresh|request"
    r"|invite|accept|approve|reject|(?:de)?activate|(?:un)?subscribe|publish|process|place|pay|apply|mark|set|get"
    r"|save|search|bulk|batch|retry|notify|password|crear|enviar|iniciar|cerrar|cambiar|confirmar|recuperar"
)
_SHORTEST_ECHO = 3  # characters
_DISTINCTIVE = 6  # characters


def guess_unique_fields(
    fields: Sequence[RequestField], known_values: Collection[str] = (), method: str = ""
) -> list[RequestField]:
    """Return the fields that an application probably accepts only once. `known_values`, as of a login, must exist."""
    segments = [field for field in fields if field.place is RequestPart.PATH]
    slugs = [segment for segment in segments[-1:] if _is_new_slug(segment, method)]
    is_sign_up = any(_PASSWORD.search(field.title) for field in fields)
    account_names = [field for field in fields if is_sign_up and _may_name_account(field)]
    likely = [field for field in fields if field in slugs or field in account_names or _looks_unique(field)]
    return [field for field in likely if field.text not in known_values]


def _may_name_account(field: RequestField) -> bool:
    last_key = field.title.rpartition(".")[2]
    is_one_word = bool(re.fullmatch(r"[\w.-]+", field.text))
    return field.place is not RequestPart.PATH and is_one_word and bool(_ACCOUNT_NAME.fullmatch(last_key))


def _is_new_slug(segment: RequestField, method: str) -> bool:
    """Return whether a path's last segment names what the request creates, as in `PUT /pages/my-first-post`."""
    if method not in ("PUT", "POST") or not _COLLECTION.fullmatch(segment.title):
        return False
    if not _SLUG.fullmatch(segment.text) or UUID.fullmatch(segment.text):
        return False
    words = segment.text.split("-")
    is_action = _ACTION.fullmatch(words[0]) or _ACTION.fullmatch(words[-1])
    is_collection = method == "POST" and len(words) == 2 and segment.text.endswith("s")  # `/orders/line-items`
    return not (is_action or is_collection)


def is_credential(field: RequestField) -> bool:
    return bool(_CREDENTIAL.search(" ".join(field.words)))


def is_distinctive(text: str) -> bool:
    """Return whether a text is unlikely to appear twice in a request by chance, as a word or an amount may."""
    return len(text) >= _DISTINCTIVE and not text.isalpha() and not re.fullmatch(r"[\d.]{,7}", text)


def repeats(field: RequestField, source: RequestField) -> bool:
    """Return whether a field is a copy of `source`: its confirmation, or the same value in a header or the URL."""
    if field.text != source.text:
        return False
    words = _list_subject_words(field)
    source_words = _list_subject_words(source)
    if words == source_words or (field.words and not words):
        return True
    if is_credential(field) or _EXISTING.search(" ".join(words)):
        return False
    is_confirmation = words != field.words
    is_its_collection = field.title.removesuffix("s") in source_words  # `/orders/7` and `order_id`
    if is_confirmation or is_its_collection:
        return True
    return len(field.text) >= _SHORTEST_ECHO and _may_hold_copy(field)


def _may_hold_copy(field: RequestField) -> bool:
    if field.place is RequestPart.PATH:
        return not re.fullmatch(r"|api|v\d+", field.title)  # `/api/admin` is a route, whatever the user's name
    return field.place in (RequestPart.HEADER, RequestPart.QUERY) or _looks_unique(field)


def _list_subject_words(field: RequestField) -> list[str]:
    return [word for word in field.words if not _CONFIRMATION.fullmatch(word)]


def _looks_unique(field: RequestField) -> bool:
    name = " ".join(field.words)
    if is_credential(field) or _EXISTING.search(name):
        return False
    if field.place is RequestPart.HEADER:
        return "idempotency" in name
    if MAIL_ADDRESS.fullmatch(field.text.strip()) or ("mail" in name and MAIL_ADDRESS.search(field.text)):
        return True
    if field.place is RequestPart.PATH:
        is_route = re.fullmatch(r"[a-z_-]+|\d+", field.text)
        return bool(_UNIQUE_COLLECTION.fullmatch(name)) and not is_route
    return field.has_inline_address or _has_unique_name(field)


def _has_unique_name(field: RequestField) -> bool:
    words = field.words
    name = " ".join(words)
    if name in ("id", "uuid", "request id"):
        return bool(UUID.fullmatch(field.text))
    match = _UNIQUE.search(name)
    if match is None or field.text.lower() in ("on", "true", "false", name):  # a checkbox or a button
        return False
    if match["account"]:
        return not (field.text.isdecimal() or UUID.fullmatch(field.text) or " " in field.text)
    if words[-1] in _GENERIC and len(words) > 1:
        is_postcode = words[-2:] == ["post", "code"]
        return bool(_ENVELOPE.fullmatch(words[-2])) and not is_postcode
    return words[-1] not in _GENERIC or bool(re.fullmatch(r"[\w./#-]+", field.text))  # not source code
