"""Recognise a typed request body that would not reach the server as its author meant. No reason quotes the body."""

import json
import re

from comun.i18n.language import _
from comun.inputs.doubts import Doubt
from comun.inputs.variables import JSON_STRING, is_json_text

_EXTENSION = r"\.(?:json[l5]?|ndjson|xml|txt|csv|tsv|ya?ml|toml|gql|graphql|bin|dat|html?|soap|pdf|png|jpe?g|gz|zip)"
_FILE = re.compile(rf"@(?:-|(?:[.~]{{0,2}}[/\\]|[a-z]:[/\\]).*|\S+{_EXTENSION})", re.IGNORECASE)
_POSSIBLE_FILE = re.compile(rf"@(?:\S+|.+{_EXTENSION})", re.IGNORECASE)  # or a mention, such as `@channel`
_TYPOGRAPHIC = re.compile("[\u2018-\u201f«»\uff02]")


def find_file_reference(body: str, content_type: str, remedy: str) -> Doubt | None:
    """Recognise curl's `@FILE`. `remedy` says how this kind of file sends a file's content."""
    is_file = bool(_FILE.fullmatch(body.strip()))
    is_text = content_type.lower().startswith("text/plain")
    if not is_file and (is_text or not _POSSIBLE_FILE.fullmatch(body.strip())):
        return None
    reason = _("«@» no lee un archivo como en curl: el texto se enviaría tal cual; {remedy}", remedy=remedy)
    return Doubt(reason, refuses=is_file and not is_text)


def find_typographic_quotes(body: str, content_type: str) -> Doubt | None:
    """Recognise JSON whose strings are delimited by a word processor's quotes. Inside a string they are plain text."""
    may_be_json = "json" in content_type.lower() or not content_type or "x-www-form-urlencoded" in content_type.lower()
    if not may_be_json or not body.lstrip().startswith(("{", "[")) or not _TYPOGRAPHIC.search(body) or _is_json(body):
        return None
    is_certain = _is_json(_TYPOGRAPHIC.sub('"', body))
    if not (quote := _TYPOGRAPHIC.search(body if is_certain else JSON_STRING.sub("", body))):
        return None
    reason = _('no es JSON: lleva comillas de un procesador de textos (U+{code:04X}) en vez de "', code=ord(quote[0]))
    return Doubt(reason, refuses=is_certain)


def find_type_mismatch(body: str, content_type: str) -> Doubt | None:
    """Recognise a body that is not of the type that it is sent with. An empty `content_type` is guessed."""
    if re.match(r"""[\s\ufeff'"`]*<""", body) and not content_type and not is_json_text(body):
        return Doubt(_("parece XML y se envía como formulario; indique su Content-Type en headers"))
    if not content_type and not is_json_text(body) and re.match(r"""[\s\ufeff'"`]*\{""", body):
        return Doubt(_("no es JSON válido y se envía como formulario; corríjalo, o indique su Content-Type en headers"))
    is_sent_as_json = content_type.lower().startswith("application/json") if content_type else is_json_text(body)
    if is_sent_as_json and body.lstrip().startswith("<"):
        return Doubt(_("parece XML, pero su Content-Type es el de JSON"))
    if is_sent_as_json and not _is_json(body):
        return Doubt(_("se envía como JSON, pero no es JSON válido"))
    return None


def _is_json(text: str) -> bool:
    try:
        json.loads(text, parse_int=str)
    except ValueError, RecursionError:
        return False
    return True
