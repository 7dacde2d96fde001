"""The language of what a person reads: texts are written in Spanish and looked up in a catalogue for any other.

Log files, what the workers say and `GET /status` are Spanish whatever is chosen: they never choose. Needs nothing but
the standard library of an old Python, because the first sentences come before the packages are there.
"""

import gettext
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from numbers import Integral
from pathlib import Path

from comun.installation import MODULE_COMMAND, invoked_command

LANGUAGES = ("es", "en")
LOCALE = Path(__file__).resolve().parent / "locale"
# Domains: our texts and those of the pages' scripts, which are Spanish; those of click, which are English.
OURS, PAGES, CLICKS = "suite", "pages", "click"
OPTION = "--lang"
AMOUNT = "plural"  # the value of a Message that chooses between singular and plural
# As gettext looks them up: a list of languages first, then the locale.
VARIABLES = ("LANGUAGE", "LC_ALL", "LC_MESSAGES", "LANG")
COMMAND_VARIABLE = "EXPERIMENTO_COMMAND"  # the command as the user typed it, inherited by child processes

_of_process = [LANGUAGES[0]]
_here: "ContextVar[str | None]" = ContextVar("language", default=None)


def current() -> str:
    """Return the language in use: that of this request, or of the process."""
    return _here.get() or _of_process[0]


def start(words: "list[str]") -> None:
    """Use the language that a command's words, or the environment, ask for; the words lose what asked for it."""
    use(choose(words, os.environ))
    interpreter = getattr(sys, "orig_argv", [sys.executable])[0]
    os.environ.setdefault(COMMAND_VARIABLE, invoked_command(sys.argv[0], interpreter))


def command() -> str:
    """Return the suite's command as the user typed it, such as `experimento` or `python3 -m experimento`."""
    return os.environ.get(COMMAND_VARIABLE) or MODULE_COMMAND


def use(language: str) -> None:
    """Use a language from now on, in the whole process. click takes its texts from the catalogue of that language."""
    _of_process[0] = language
    os.environ["LANGUAGE"] = language  # for click, which asks gettext, and for the commands that this one starts
    gettext.bindtextdomain(CLICKS, LOCALE)
    gettext.textdomain(CLICKS)


@contextmanager
def speaking(language: str) -> "Iterator[None]":
    """Use a language for what is done within, in this thread."""
    token = _here.set(language)
    try:
        yield
    finally:
        _here.reset(token)


def choose(words: "list[str]", environment: "Mapping[str, str]") -> str:
    """Return the language that a command's words or its environment ask for, and take it out of the words.

    An option with anything else stays, for click to refuse.
    """
    ours = words[: words.index("--")] if "--" in words else words
    for place, word in enumerate(ours):
        taken = ours[place + 1 : place + 2] if word == OPTION else [word[len(OPTION) + 1 :]]
        if (word == OPTION or word.startswith(OPTION + "=")) and taken and taken[0] in LANGUAGES:
            del words[place : place + (2 if word == OPTION else 1)]
            return taken[0]
    for asked in ":".join(environment.get(name, "") for name in VARIABLES).split(":"):
        if asked[:2] in LANGUAGES and not asked[2:3].isalpha():
            return asked[:2]
    return LANGUAGES[0]


class Message(str):
    """Text in one language that remembers what it was made of, so that it can be stored as a code and arguments.

    `source` is the untranslated text, its singular and plural, or the function that formatted the `values`.
    """

    language: str
    source: object
    values: "dict[str, object]"


def message(text: str, source: object, **values: object) -> Message:
    """Attach its source and values to a text."""
    return _message(text, source, values)


def _message(text: str, source: object, values: "dict[str, object]") -> Message:
    made = Message(text)
    made.language = current()
    made.source, made.values = source, {name: _argument(value) for name, value in values.items()}
    return made


def _argument(value: object) -> object:
    """Reduce a value to text or a number: a message must not keep an exception and its frames alive."""
    if isinstance(value, (str, float)):
        return value
    return int(value) if isinstance(value, Integral) else text_of(value)


def text_of(value: object) -> str:
    """Return `str(value)`; for an exception that was raised with a Message, that Message."""
    text = str(value)
    first = value.args[0] if isinstance(value, BaseException) and value.args else value
    return first if isinstance(first, Message) and first == text else text


def joined(*parts: str) -> str:
    """Concatenate texts; unlike `+`, the result remembers its parts."""
    return _message("".join(parts), joined, {str(place): part for place, part in enumerate(parts)})


def _(text: str, **values: object) -> str:
    """Say a text in the language in use, with its values in their places."""
    return _message(_fill(_catalogue(current()).gettext(text), values), text, values)


def ngettext(one: str, many: str, number: float, **values: object) -> str:
    """Say a text for one thing or for many, with its values in their places."""
    amount = int(number) if number == int(number) else 2
    text = _fill(_catalogue(current()).ngettext(one, many, amount), values)
    return _message(text, (one, many), {**values, AMOUNT: amount})


def _fill(text: str, values: "dict[str, object]") -> str:
    """Insert the values, and spell the suite's command as the user typed it. The values themselves stay unchanged."""
    parts = [part.format(**values) if values else part for part in text.split(MODULE_COMMAND)]
    return command().join(parts) if len(parts) > 1 else parts[0]


def N_(text: str) -> str:
    """Mark a text that is said later, with `_`."""
    return text


def entries(language: str) -> "dict[str, str | list[str]]":
    """Return the texts of the pages' scripts in a language, those for one thing or many as a list of both."""
    path = LOCALE / language / "LC_MESSAGES" / f"{PAGES}.mo"
    if not path.exists():  # it is the language that they are written in
        return {}
    from babel.messages import mofile  # noqa: PLC0415 only a page needs it

    with path.open("rb") as source:
        messages = [message for message in mofile.read_mo(source) if message.id and message.string]
    return {
        message.id if isinstance(message.id, str) else message.id[0]: (
            message.string if isinstance(message.string, str) else list(message.string or ())
        )
        for message in messages
    }


@lru_cache(maxsize=None)  # noqa: UP033 Python 3.8 has no cache
def _catalogue(language: str) -> gettext.NullTranslations:
    return gettext.translation(OURS, LOCALE, [language], fallback=language == LANGUAGES[0])
