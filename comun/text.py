"""Mask, escape and truncate untrusted text for terminals, tables, files and reports."""

import re

from comun.i18n.language import get_text
from comun.secrets import mask

SHOWN = 500  # default limit, in characters
# Characters that control a terminal, break or reorder a line, are invisible or cannot be encoded: DEL and C1, line and
# paragraph separators, bidirectional controls, invisible marks, lone surrogates, noncharacters and tags. The patterns
# below add C0 (including CR, LF, TAB and ESC).
_UNSEEN = (
    "\u007f-\u009f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ud800-\udfff\ufeff\ufff9-\uffff"
    "\U000e0000-\U000e0fff"
)
_CONTROLS = re.compile(f"[\0-\x1f{_UNSEEN}]")
_CONTROLS_IN_LINES = re.compile(f"[\0-\x09\x0b-\x1f{_UNSEEN}]")
_NAMED = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}
_MARKDOWN = re.compile(
    r"""[\\`*\[\]#|~@$]
    | (?<![^\W_])_ | _(?![^\W_])           # inside a word it is no emphasis
    | <(?![\d=\ ]) | >(?![\d=]) | (?<!\w)>  # `p99<1s` and `service>=99%` are no tags
    | &(?=\w*(?:;|\#|$))                   # an entity
    | :(?=//) | (?<=www)\.                 # a link
    | ^\( | !$                             # with the text around it, a link or an image
    """,
    re.VERBOSE | re.IGNORECASE,
)
_LIST_MARKER = re.compile(r"^( *\d+(?=[.)](?: |$))| *(?=[-+](?!\w)))(.)")
_FORMULA = re.compile(r"\s*[=+\-@\uff0b\uff0d\uff1d\uff20]")  # full-width forms count in some spreadsheets


def clean(value: object, limit: int = SHOWN) -> str:
    r"""Return `value` as one line, without secrets, with control characters escaped (`\x1b`), cut at `limit`.

    A suffix gives the number of characters dropped. Backslashes are not escaped: the result is for display only.
    """
    text = _to_text(value)
    rest = len(text) - limit
    prefix = mask(text, end=limit)
    if not _is_plain(prefix):
        prefix = _CONTROLS.sub(_escape_character, prefix)
    if prefix == text:
        return text  # the same object: a Message keeps its source
    return f"{prefix}… (+{rest})" if rest > 0 else prefix


def clean_lines(text: str) -> str:
    """Mask secrets, and escape every control character except the line feed."""
    return escape_lines(mask(text))


def escape_lines(text: str) -> str:
    """Escape every control character except the line feed, in a text that may show a credential on purpose."""
    return text if _is_plain(text.replace("\n", "")) else _CONTROLS_IN_LINES.sub(_escape_character, text)


def markdown(value: object, limit: int = SHOWN) -> str:
    """Escape untrusted text for Markdown, so that it forms no link, image, HTML, mention or table cell boundary.

    CommonMark never treats a character entity as markup. Mentions and references are detected after rendering, so `@`
    and `#` are also followed by a zero-width space.
    """
    text = _MARKDOWN.sub(lambda match: f"&#{ord(match[0])};" + "&#8203;" * (match[0] in "@#"), clean(value, limit))
    return _LIST_MARKER.sub(lambda match: f"{match[1]}&#{ord(match[2])};", text)


def csv_cell(value: object) -> str:
    """Escape untrusted text so that no spreadsheet reads it as a formula, even after leading whitespace.

    https://owasp.org/www-community/attacks/CSV_Injection
    """
    text = _to_text(value)
    return f"'{clean(text)}" if _FORMULA.match(text) or text[:1] in ("\t", "\r") else clean(text)


def _is_plain(text: str) -> bool:
    """Return whether the text is printable ASCII: a fast path that skips the regular expressions."""
    return text.isascii() and text.isprintable()


def _to_text(value: object) -> str:
    try:
        return value if isinstance(value, str) else get_text(value)
    except Exception:  # noqa: BLE001 its `__str__` may raise anything
        return f"<{type(value).__name__}>"


def _escape_character(match: re.Match[str]) -> str:
    char = match[0]
    number = ord(char)
    if char in _NAMED:
        return _NAMED[char]
    if number < 0x100:
        return f"\\x{number:02x}"
    if number < 0x10000:
        return f"\\u{number:04x}"
    return f"\\U{number:08x}"
