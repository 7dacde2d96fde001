"""Select the language and translate messages. Source texts are Spanish; other languages use gettext catalogues.

Log files, worker output and `GET /status` are always Spanish. This module imports on old Pythons with only the standard
library, because it reports missing dependencies.
"""

import gettext
import os
import struct
import sys
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import lru_cache
from numbers import Integral
from pathlib import Path

from comun.installation import MODULE_COMMAND, invoked_command
from comun.secrets import mask_registered

LANGUAGES = ("es", "en")
LOCALE = Path(__file__).resolve().parent / "locale"
# gettext domains: the suite's texts and the pages' scripts (Spanish sources), and click's (English sources).
OURS = "suite"
PAGES = "pages"
CLICKS = "click"
OPTION = "--lang"
AMOUNT = "plural"  # key in `Message.values` of the number that selects singular or plural
# In gettext's order: the language list first, then the locale.
VARIABLES = ("LANGUAGE", "LC_ALL", "LC_MESSAGES", "LANG")
COMMAND_VARIABLE = "EXPERIMENTO_COMMAND"  # the command as the user typed it, inherited by child processes

_process_language = [LANGUAGES[0]]
_context_language: "ContextVar[str | None]" = ContextVar("language", default=None)


def current() -> str:
    """Return the language of the current context, or else that of the process."""
    return _context_language.get() or _process_language[0]


def start(words: "list[str]") -> None:
    """Set the process's language from the arguments or the environment, and remove `--lang` from `words`."""
    usual_language = choose([], os.environ)
    use(choose(words, os.environ))
    interpreter = getattr(sys, "orig_argv", [sys.executable])[0]
    option = f" {OPTION} {current()}" if current() != usual_language else ""
    os.environ.setdefault(COMMAND_VARIABLE, invoked_command(sys.argv[0], interpreter) + option)


def repeat_option() -> str:
    """Return " --lang en" if the user needed that option, for a suggestion that does not begin with `command`."""
    option = f" {OPTION} {current()}"
    return option if command().endswith(option) else ""


def command() -> str:
    """Return the suite's command as the user typed it, such as `experimento` or `python3 -m experimento --lang en`."""
    return os.environ.get(COMMAND_VARIABLE) or MODULE_COMMAND


def use(language: str) -> None:
    """Set the language of the whole process, including click's messages."""
    _process_language[0] = language
    os.environ["LANGUAGE"] = language  # for click's gettext calls and for child processes
    gettext.bindtextdomain(CLICKS, LOCALE)
    gettext.textdomain(CLICKS)


@contextmanager
def use_language(language: str) -> "Iterator[None]":
    """Override the language within a `with` block, for the current thread or task."""
    token = _context_language.set(language)
    try:
        yield
    finally:
        _context_language.reset(token)


def use_session_language() -> "AbstractContextManager[None]":
    """Use the environment's language within a `with` block. A worker's own language is Spanish, for its log."""
    return use_language(choose([], os.environ))


def choose(words: "list[str]", environment: "Mapping[str, str]") -> str:
    """Return the language that the arguments or the environment select, and remove `--lang` from `words`.

    A `--lang` with an unsupported value stays, so that click rejects it.
    """
    options = words[: words.index("--")] if "--" in words else words
    for index, word in enumerate(options):
        value = options[index + 1 : index + 2] if word == OPTION else [word[len(OPTION) + 1 :]]
        if (word == OPTION or word.startswith(OPTION + "=")) and value and value[0] in LANGUAGES:
            del words[index : index + (2 if word == OPTION else 1)]
            return value[0]
    for locale in ":".join(environment.get(name, "") for name in VARIABLES).split(":"):
        if locale[:2] in LANGUAGES and not locale[2:3].isalpha():
            return locale[:2]
    return LANGUAGES[0]


class Message(str):
    """A translated string that keeps its source and arguments, so that it can be stored and translated again.

    `source` is the untranslated text, its singular and plural, or the function that formatted the `values`.
    """

    language: str
    source: object
    values: "dict[str, object]"


def message(text: str, source: object, **values: object) -> Message:
    """Attach its source and values to a text."""
    return _make_message(text, source, values)


def _make_message(text: str, source: object, values: "dict[str, object]") -> Message:
    result = Message(mask_registered(text))
    result.language = current()
    result.source = source
    result.values = {name: _reduce_argument(value) for name, value in values.items()}
    return result


def _reduce_argument(value: object) -> object:
    """Reduce a value to text or a number: a message must not keep an exception and its frames alive."""
    if isinstance(value, float):
        return value
    if isinstance(value, Integral):
        return int(value)
    return mask_registered(value if isinstance(value, str) else get_text(value))


def get_text(value: object) -> str:
    """Return `str(value)`; for an exception that was raised with a Message, that Message."""
    text = str(value)
    first = value.args[0] if isinstance(value, BaseException) and value.args else value
    return first if isinstance(first, Message) and first == text else text


def joined(*parts: str) -> str:
    """Concatenate texts; unlike `+`, the result remembers its parts."""
    return _make_message("".join(parts), joined, {str(index): part for index, part in enumerate(parts)})


def _(text: str, **values: object) -> str:
    """Translate a text into the current language and format it with `values`."""
    return _make_message(_fill(_load_catalogue(current()).gettext(text), values), text, values)


def ngettext(one: str, many: str, number: float, **values: object) -> str:
    """Translate the singular or plural for `number`, and format it with `values`."""
    amount = int(number) if number == int(number) else 2
    text = _fill(_load_catalogue(current()).ngettext(one, many, amount), values)
    return _make_message(text, (one, many), {**values, AMOUNT: amount})


def _fill(text: str, values: "dict[str, object]") -> str:
    """Insert the values, and spell the suite's command as the user typed it. The values themselves stay unchanged."""
    parts = [part.format(**values) if values else part for part in text.split(MODULE_COMMAND)]
    return command().join(parts) if len(parts) > 1 else parts[0]


def N_(text: str) -> str:
    """Mark a text for extraction; `_` translates it later."""
    return text


def load_page_translations(language: str) -> "dict[str, str | list[str]]":
    """Return the translations for the pages' scripts. A plural entry is a list of its forms."""
    return {
        originals[0]: translations if len(originals) > 1 else translations[0]
        for originals, translations in read_catalogue(PAGES, language)
    }


def read_catalogue(domain: str, language: str) -> "Iterator[tuple[list[str], list[str]]]":
    """Yield the plural forms of each source text, and those of its translation. `gettext` cannot list them."""
    path = LOCALE / language / "LC_MESSAGES" / f"{domain}.mo"
    if not path.exists():  # the source language has no catalogue
        return
    content = path.read_bytes()
    order = "<" if content.startswith(b"\xde\x12") else ">"
    total, originals, translations = struct.unpack_from(f"{order}3I", content, 8)

    def read_forms(table: int, index: int) -> "list[str]":
        length, start = struct.unpack_from(f"{order}2I", content, table + 8 * index)
        return content[start : start + length].decode().split("\0")

    for index in range(1, total):  # the first entry is the header
        yield read_forms(originals, index), read_forms(translations, index)


@lru_cache(maxsize=None)  # noqa: UP033 Python 3.8 has no cache
def _load_catalogue(language: str) -> gettext.NullTranslations:
    return gettext.translation(OURS, LOCALE, [language], fallback=language == LANGUAGES[0])
