"""Find the error messages in the body of a response: an HTML page, a JSON document or plain text."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from html.parser import HTMLParser
from typing import Any, NamedTuple

from comun.http.conditions import decode_text, parse_json

_MAX_PAGE = 500_000  # characters that are searched
_MAX_PAGE_DEPTH = 150  # deeper elements count as their ancestor's text
_MAX_JSON_DEPTH = 8
_SHORT_PAGE = 400  # characters; an error page with no more text than this has no menus to leave out

_MARKUP = re.compile(r"\s*<[!?a-z]", re.IGNORECASE)
_VOID_TAGS = ("area", "base", "br", "col", "embed", "hr", "img", "input", "link", "meta", "source", "track", "wbr")
_INLINE_TAGS = ("a", "b", "code", "em", "i", "q", "strong")
_SKIPPED_TAGS = ("script", "style", "template", "noscript", "svg", "button", "select", "textarea", "nav", "footer")
_CONTROL_TAGS = ("input", "select", "textarea")
_NO_MESSAGE_TAGS = ("html", "body", "main", "form", "a", "label")
_HIDING_CLASSES = frozenset(("hidden", "hide", "d-none", "is-hidden", "modal", "close"))
_HIDING_STYLE = re.compile(r"display\s*:\s*none|visibility\s*:\s*hidden")
_ERROR_CLASS = re.compile(
    r"errorlist|invalid-(?:feedback|tooltip)|(?:alert|is|flash)-danger"
    r"|(?!no-|text-|bg-|btn-)(?:[\w-]+[-_])?errors?(?:[-_]?(?:messages?|msg|text|list|summary|explanation))?"
)
_NOTICE_CLASSES = frozenset(("errornote", "alert", "flash", "flashes", "messages", "messagelist", "text-danger"))
_GOOD_NEWS_CLASS = re.compile(r"(?:\w+-)?(?:success|info)")

_ERROR_KEYS = ("errors", "error", "userErrors", "non_field_errors", "error_description", "invalid-params")
_MESSAGE_KEYS = ("detail", "details", "message", "messages", "msg", "reason", "description")
_FIELD_KEYS = ("loc", "field", "param", "attr", "pointer")


class ErrorTexts(NamedTuple):
    """What a body says. The texts are neither masked nor cut."""

    errors: list[str]  # the messages that the application presents as errors or warnings
    summary: str = ""  # for want of those, the page's heading or the body's text


def find_error_texts(body: bytes, *, has_error_status: bool) -> ErrorTexts:
    """Return the messages of a UTF-8 body. Without an error status, only what is marked as an error counts as one."""
    document = parse_json(body)
    if isinstance(document, dict | list):
        messages = _list_json_messages(document) if has_error_status else _list_marked_json_errors(document)
        return ErrorTexts(list(messages), "; ".join(_list_json_messages(document)))
    text = document if isinstance(document, str) else decode_text(body)[:_MAX_PAGE]
    if "\0" in text:
        return ErrorTexts([])
    if _MARKUP.match(text):
        return _read_page(text, has_error_status=has_error_status)
    return ErrorTexts([], _summarize_text(text))


def find_json_message(fields: Mapping[str, Any], key: str) -> str:
    """Return the first message of an object whose `key` marks an error; "" if it has none. Its data is left out."""
    names = [name for name in (*_ERROR_KEYS, *_MESSAGE_KEYS, "mensaje", key) if name in fields]
    return next((message for name in names for message in _list_json_messages(fields[name])), "")


def _summarize_text(text: str) -> str:
    """Return the last line of a traceback, or else the first paragraph. Django's report goes on with its settings."""
    text = text.strip()
    if text.startswith("Traceback (most recent call last)"):
        return text.splitlines()[-1]
    first_paragraph = re.split(r"\n\r?\n", text, maxsplit=1)[0]
    return " ".join(first_paragraph.split())


def _list_marked_json_errors(document: Any, depth: int = 0) -> Iterator[str]:
    """Yield the errors of a response with a success status, such as GraphQL's or those beside `"ok": false`."""
    if not isinstance(document, dict) or depth > _MAX_JSON_DEPTH:
        return
    has_failed = document.get("ok") is False or document.get("success") is False
    if has_failed or document.get("status") in ("error", "fail") or any(map(document.get, _ERROR_KEYS)):
        yield from _list_json_messages(document)
        return
    for value in document.values():
        yield from _list_marked_json_errors(value, depth + 1)


def _list_json_messages(value: Any, field_name: str = "", depth: int = 0) -> Iterator[str]:
    """Yield the texts of an error document, each after the name of the field that it is about."""
    if depth > _MAX_JSON_DEPTH:
        return
    if isinstance(value, str) and value.strip():
        message = " ".join(value.split())
        # Not `name: message`, which would be masked if the field is a password or a token.
        yield f"[{field_name}] {message}" if field_name else message
    elif isinstance(value, list):
        for item in value:
            yield from _list_json_messages(item, field_name, depth + 1)
    elif isinstance(value, dict):
        for name, member in _select_members(value):
            yield from _list_json_messages(member, name or field_name, depth + 1)


def _select_members(document: Mapping[str, Any]) -> list[tuple[str, Any]]:
    """Return the members of an object that hold its messages, each with the name of its field or ""."""
    conventional_keys = [key for key in (*_ERROR_KEYS, *_MESSAGE_KEYS) if document.get(key)]
    if all(isinstance(member, list) for member in document.values()):  # a list of errors for each field
        return [("" if key in (*_ERROR_KEYS, "detail") else key, member) for key, member in document.items()]
    if conventional_keys:
        return [(_name_field(document), document[key]) for key in conventional_keys]
    if isinstance(document.get("title"), str):
        return [("", document["title"])]
    # A single word may be data, such as a token.
    return [(key, member) for key, member in document.items() if not isinstance(member, str) or " " in member]


def _name_field(error: Mapping[str, Any]) -> str:
    location = next(filter(None, map(error.get, _FIELD_KEYS)), "")
    return str(location[-1] if isinstance(location, list) else location)


@dataclass(eq=False)
class _Element:
    tag: str
    attributes: Mapping[str, str] = field(default_factory=dict)
    children: list[_Element | str] = field(default_factory=list)
    has_control: bool = False  # it contains a field of a form
    has_invalid_control: bool = False

    @property
    def classes(self) -> list[str]:
        return self.attributes.get("class", "").lower().split()

    @property
    def is_skipped(self) -> bool:
        """Whether it cannot be seen, or cannot be part of an error message."""
        if self.tag in _SKIPPED_TAGS or "hidden" in self.attributes:
            return True
        if any(name in _HIDING_CLASSES or _GOOD_NEWS_CLASS.fullmatch(name) for name in self.classes):
            return True
        return bool(_HIDING_STYLE.search(self.attributes.get("style", "")))

    @property
    def text(self) -> str:
        return " ".join("".join(self._list_strings()).split())

    def list_children(self) -> list[_Element]:
        return [child for child in self.children if isinstance(child, _Element) and not child.is_skipped]

    def list_descendants(self) -> Iterator[_Element]:
        for child in self.list_children():
            yield child
            yield from child.list_descendants()

    def _list_strings(self) -> Iterator[str]:
        separator = "" if self.tag in _INLINE_TAGS else " "
        yield separator
        for child in self.children:
            if isinstance(child, str):
                yield child
            elif not child.is_skipped and child.tag != "title":
                yield from child._list_strings()
        yield separator


class _TreeBuilder(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.root = _Element("")
        self._open = [self.root]

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag in ("p", "li", "option") and self._open[-1].tag == tag:  # their end tags are optional
            self._open.pop()
        element = _Element(tag, {name: value or "" for name, value in attrs})
        self._open[-1].children.append(element)
        if tag in _CONTROL_TAGS:
            is_invalid = "is-invalid" in element.classes
            for ancestor in self._open:
                ancestor.has_control = True
                ancestor.has_invalid_control |= is_invalid
        if tag not in _VOID_TAGS and len(self._open) < _MAX_PAGE_DEPTH:
            self._open.append(element)

    def handle_endtag(self, tag: str) -> None:
        for depth in reversed(range(1, len(self._open))):
            if self._open[depth].tag == tag:
                del self._open[depth:]
                return

    def handle_data(self, data: str) -> None:
        self._open[-1].children.append(data)


def _read_page(page: str, *, has_error_status: bool) -> ErrorTexts:
    builder = _TreeBuilder()
    with suppress(AssertionError, ValueError):  # the parser's errors for malformed declarations and entities
        builder.feed(page)
        builder.close()
    root = builder.root
    elements = list(root.list_descendants())
    if has_error_status and (exception := _read_debug_page(elements)):
        return ErrorTexts([exception])
    errors = list(_list_page_errors(root)) or list(_list_notices(root))
    if has_error_status and 0 < len(root.text) <= _SHORT_PAGE and not _find_text(elements, "h1"):
        return ErrorTexts(errors, root.text)
    return ErrorTexts(errors, _summarize_page(elements, has_error_status=has_error_status))


def _read_debug_page(elements: list[_Element]) -> str:
    """Return the exception on a debug page of Django, Werkzeug or Starlette, or ""."""
    for element in elements:
        if "exception_value" in element.classes:
            return f"{_find_text(elements, 'h1')}: {element.text}"
        if "errormsg" in element.classes:
            return element.text
        if "traceback-container" in element.classes:
            return _find_text(elements, "h2")
    return ""


def _list_page_errors(parent: _Element) -> Iterator[str]:
    """Yield the text of the innermost elements that are marked as errors."""
    for element in parent.list_children():
        if inner_errors := list(_list_page_errors(element)):
            yield from inner_errors
        elif "has-error" in element.classes:  # Bootstrap 3 marks the field's group, and not the message
            yield from (inner.text for inner in element.list_descendants() if "help-block" in inner.classes)
        elif _is_marked_as_error(element, parent) and _may_be_message(element):
            yield element.text


def _is_marked_as_error(element: _Element, parent: _Element) -> bool:
    if element.attributes.get("id", "").startswith("error_"):  # django-crispy-forms and Rails
        return True
    if element.classes == ["invalid-feedback"] and parent.has_control and "style" not in element.attributes:
        return parent.has_invalid_control  # otherwise Bootstrap hides it
    return any(map(_ERROR_CLASS.fullmatch, element.classes))


def _list_notices(parent: _Element) -> Iterator[str]:
    """Yield the flashed messages and alerts that are not marked as good news."""
    for element in parent.list_children():
        is_notice = element.attributes.get("role") == "alert" or not _NOTICE_CLASSES.isdisjoint(element.classes)
        if is_notice and _may_be_message(element):
            yield element.text
        else:
            yield from _list_notices(element)


def _may_be_message(element: _Element) -> bool:
    """Return whether an element has words, and is not a whole field or the asterisk of a required one."""
    return not element.has_control and element.tag not in _NO_MESSAGE_TAGS and any(map(str.isalpha, element.text))


def _summarize_page(elements: list[_Element], *, has_error_status: bool) -> str:
    """Return a page's title or heading. For an error page, prefer its last heading with the paragraph after it."""
    title = _find_text(elements, "title")
    headings = [element for element in elements if element.tag == "h1" and element.text]
    if not (has_error_status and headings):
        return title or _find_text(elements, "h1") or _find_text(elements, "h2") or _find_text(elements, "p")
    heading = headings[-1]  # an earlier one is the site's name
    paragraph = _find_text(elements[elements.index(heading) :], "p")
    return f"{heading.text}: {paragraph}" if paragraph else heading.text


def _find_text(elements: list[_Element], tag: str) -> str:
    texts = (element.text for element in elements if element.tag == tag)
    return next(filter(None, texts), "")
