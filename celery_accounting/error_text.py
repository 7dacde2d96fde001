"""Describe an exception by the words that code wrote, without the values that were put into them.

`raise PaymentError(f"card {number} declined")` gives `PaymentError: card *** declined`. Whatever cannot be traced to a
message in the source, or to a standard one, is masked.
"""

from __future__ import annotations

import dis
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from types import CodeType, TracebackType

from celery_accounting.credentials import find_credentials
from celery_accounting.message_templates import read_templates
from celery_accounting.secret_patterns import MASK, replace_spans
from celery_accounting.standard_messages import MAX_LENGTH, Span, find_standard_messages, keep_only

_MAX_CHAINED = 8  # exceptions that are read for one message
_LIBRARY_FRAMES = 2  # the innermost ones; further out, libraries only pass an error on
# The errors of these modules begin with their own words, and quote each value or put it after a colon.
_NATIVE_MODULES = frozenset(("builtins", "socket", "ssl", "struct", "binascii", "zlib", "sqlite3"))
_DRIVERS = frozenset(("psycopg", "psycopg2", "asyncpg", "pymysql", "MySQLdb"))
# These instructions raise an exception that code made, such as a future's. A compiled extension's has no name.
_RAISING = re.compile(r"RAISE_VARARGS|RERAISE|YIELD_\w+|(?:END_)?SEND|RESUME|POP_TOP|JUMP_\w+|\w+_(?:THROW|GENERATOR)|")
_QUOTING = (KeyError, StopIteration, SystemExit, Warning)  # their whole message is a value, or the caller's text
_MYSQL_SIGNAL = 1644  # the error of a user's procedure
_OPENING_WORDS = re.compile(
    r"""(?:\[\w+ -?\d+\] |\(\d+, ["'])?"""
    r"(?:[^\W\d_]+(?:[-/'][^\W\d_]+)?(?:\(\))?[,;]?(?: |(?=[:\n]|\.?$|\. |['\"]\)$))){2,}"
)


def describe_exception(exc: BaseException, message: object = None) -> str:
    """Return `Type: message` without the message's values. `message` replaces the exception's own. Never raises."""
    kind = type(exc).__name__
    with suppress(Exception):  # a custom `__str__` may raise anything
        if text := str(exc if message is None else message):
            prefix = f"{kind}: "
            written = [(len(prefix) + start, len(prefix) + end) for start, end in _find_written(exc, text, [])]
            standard = find_standard_messages(prefix + text)
            return _mask_credentials(keep_only(prefix + text, [(0, len(prefix)), *written, *standard])[:MAX_LENGTH])
    return kind


@lru_cache(maxsize=256)
def _mask_credentials(text: str) -> str:
    """Mask what the source spells out in a message, such as an address with its login."""
    return replace_spans(text, [(start, end) for start, end in find_credentials(text) if MASK not in text[start:end]])


def _find_written(exc: BaseException, text: str, seen: list[BaseException]) -> list[Span]:
    """Return the spans of an exception's message that code wrote, with those of the exceptions that it quotes."""
    seen.append(exc)
    entries = _list_entries(exc.__traceback__)
    if entries and _is_native(exc):
        return list(_find_native_words(exc, text, entries[-1]))

    # `retry(exc=Error(…))` never raises its error, which therefore has no traceback.
    handled = sys.exc_info()[1]
    places = _list_places(exc, entries or _list_entries(handled.__traceback__ if handled else None))
    spans = _match_templates(text, places)
    values_start = spans[0][1] if spans and spans[0][0] == 0 else 0
    for argument in () if spans else exc.args:  # `Error("no stock", 17)` shows both arguments
        if isinstance(argument, str) and " " in argument and argument != text and argument in text:
            spans += _shift(_match_templates(argument, places), text.index(argument))

    # urllib3 keeps the error that it quotes in an attribute.
    for inner in (exc.__cause__, exc.__context__, *exc.args, *vars(exc).values()):
        if isinstance(inner, BaseException) and len(seen) < _MAX_CHAINED and not any(inner is each for each in seen):
            inner_text = str(inner)
            if inner_text and (start := text.find(inner_text, values_start)) >= 0:
                spans += _shift(_find_written(inner, inner_text, seen), start)
    return spans


def _shift(spans: list[Span], offset: int) -> list[Span]:
    return [(start + offset, end + offset) for start, end in spans]


def _list_entries(entry: TracebackType | None) -> list[TracebackType]:
    entries = []
    while entry:
        entries.append(entry)
        entry = entry.tb_next
    return entries


def _list_places(exc: BaseException, entries: list[TracebackType]) -> dict[str, set[int]]:
    """Return the files that may have written a message, the likeliest first, each with its lines in the traceback."""
    places: dict[str, set[int]] = {}
    for depth, entry in enumerate(reversed(entries)):
        file = entry.tb_frame.f_code.co_filename
        if depth < _LIBRARY_FRAMES or "-packages" not in file:
            places.setdefault(file, set()).add(entry.tb_lineno)
    for kind in type(exc).__mro__:
        if file := getattr(sys.modules.get(kind.__module__), "__file__", ""):
            places.setdefault(file, set())
    return places


def _match_templates(text: str, places: dict[str, set[int]]) -> list[Span]:
    """Return the written parts of the message of a line in the traceback, or else of the longest that fits."""
    best: list[Span] = []
    for file, lines in places.items():
        for template in read_templates(file):
            if not (text.startswith(template.parts[0]) and (spans := template.match(text))):
                continue
            if any(line in template.lines for line in lines):
                return spans
            if template.is_sentence and _measure(spans) > _measure(best):
                best = spans
    return best


def _measure(spans: list[Span]) -> int:
    return sum(end - start for start, end in spans)


def find_raising_module(exc: BaseException) -> str:
    """Return the name of the module whose code raised an exception; "" if the interpreter did, or nothing has."""
    for last in _list_entries(exc.__traceback__)[-1:]:
        if _RAISING.fullmatch(_read_instruction(last.tb_frame.f_code, last.tb_lasti)[0]):
            return str(last.tb_frame.f_globals.get("__name__"))
    return ""


def _is_native(exc: BaseException) -> bool:
    """Return whether the interpreter, the operating system or a database wrote an exception's message."""
    package = type(exc).__module__.partition(".")[0]
    raising_module = find_raising_module(exc)
    if package in _NATIVE_MODULES:
        return not raising_module and not isinstance(exc, _QUOTING)
    if package not in _DRIVERS:
        return False
    is_from_procedure = getattr(getattr(exc, "diag", None), "source_function", "") == "exec_stmt_raise"
    if is_from_procedure or getattr(exc, "sqlstate", "") == "P0001" or exc.args[:1] == (_MYSQL_SIGNAL,):
        return False
    return not raising_module or raising_module.partition(".")[0] in _DRIVERS


def _find_native_words(exc: BaseException, text: str, last: TracebackType) -> Iterator[Span]:
    """Yield a message's words up to its first value, and the name that the failed instruction spells."""
    if opening := _OPENING_WORDS.match(text, 0, MAX_LENGTH):
        yield opening.span()
    code = last.tb_frame.f_code
    name = _read_instruction(code, last.tb_lasti)[1]
    is_evaluated = code.co_filename.startswith("<")  # `eval` makes a name of a value
    if name and isinstance(exc, (NameError, AttributeError, ImportError)) and not is_evaluated:
        start = text.find(f"'{name}'")
        if start >= 0:
            yield start, start + len(name) + 2


@lru_cache(maxsize=1_024)
def _read_instruction(code: CodeType, offset: int) -> tuple[str, str]:
    """Return an instruction's operation and the name that it takes. Both are empty in compiled extensions."""
    operation = name = ""
    for instruction in dis.get_instructions(code):
        if instruction.offset > offset:
            break
        operation = instruction.opname
        name = instruction.argval if isinstance(instruction.argval, str) else ""
    return operation, name
