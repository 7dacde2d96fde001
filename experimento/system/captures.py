"""Take values from the responses of set-up steps."""

from collections.abc import Mapping
from contextlib import suppress
from html.parser import HTMLParser
from urllib.parse import unquote

from experimento.system.answers import Answer, extract_value, search_first_group
from experimento.system.http_tables import Capture


def capture_value(source: Capture, answer: Answer, cookies: Mapping[str, str]) -> str:
    """Return a value of a response, or "". A cookie is percent-decoded, as scripts do before they echo it."""
    if source.cookie:
        value = unquote(cookies.get(source.cookie, "").strip('"'))
    elif source.field:
        value = parse_html_fields(answer.body).get(source.field, "")
    else:
        return extract_value(answer, source.pointer, source.header, source.text)
    return search_first_group(source.text, value) if source.text else value


def parse_html_fields(page: bytes) -> dict[str, str]:
    """Return the first value of each named `<input>` and `<meta>` element of a page."""
    parser = _FieldParser()
    with suppress(AssertionError):  # the parser's error for some malformed declarations
        parser.feed(page.decode(errors="replace"))
    return parser.fields


class _FieldParser(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.fields: dict[str, str] = {}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = dict(attrs)
        name, value = attributes.get("name") or attributes.get("id"), attributes.get("value", attributes.get("content"))
        if tag in ("input", "meta") and name and value:
            self.fields.setdefault(name, value)
