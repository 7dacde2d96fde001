"""Read the source lines around an effect, from the very file that the application loaded."""

import ast
import re
import tokenize
import warnings
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from importlib.util import decode_source
from io import StringIO
from itertools import pairwise
from pathlib import Path

from celery_accounting.credentials import UNKNOWN, find_command_secrets
from celery_accounting.effects.loaded_files import LoadedLine, hash_source
from celery_accounting.masking import mask_mail_addresses, mask_message
from celery_accounting.secret_patterns import MASK, is_secret_field
from comun import files
from comun.secrets import mask
from comun.text import escape_lines
from experimento.diagnosis.split_addresses import mask_split_addresses
from experimento.journal.loaded_files import read_loaded_lines
from experimento.system.reading import System

CONTEXT_LINES = 2  # on either side
MAX_LINE_LENGTH = 160  # characters
_MAX_FILE_SIZE = 2 * 1024 * 1024  # bytes
_RANDOM_WORD = re.compile(r"(?=[A-Za-z+]{0,80}\d)(?=[\d+]{0,80}[A-Za-z])[A-Za-z\d+]{16,}")
_QUOTED = re.compile(r"""(\s*(?:[A-Za-z]{0,2}["']+)?)(.*?)(["']{0,3})""")
_LOGIN_CALLS = ("login", "authenticate")
_LOOKUP_CALLS = ("get", "getenv", "pop", "env", "config")  # their first argument is a name


@dataclass(frozen=True, slots=True)
class SourceExcerpt:
    """The lines around one line of the application, without secrets or control characters."""

    where: str  # `file:line`
    first_line: int  # the number of `lines[0]`, from 1
    lines: tuple[str, ...]


def read_excerpts(system: System, places: Iterable[str]) -> list[SourceExcerpt]:
    """Return an excerpt for each distinct `file:line`. Skip those whose file is unknown, ambiguous or edited."""
    records_by_place = read_loaded_lines(system.journals)
    read_lines = cache(lambda path, digest: _read_masked_lines(system, Path(path), digest))
    excerpts = []
    for place in dict.fromkeys(places):
        record = _choose_record(records_by_place.get(place, ()))
        digits = place.rpartition(":")[2]
        if not record or not digits.isdecimal():
            continue
        lines = read_lines(record.path, record.digest)
        number = int(digits)
        if 1 <= number <= len(lines):
            first_line = max(1, number - CONTEXT_LINES)
            shown_lines = lines[first_line - 1 : number + CONTEXT_LINES]
            excerpts.append(SourceExcerpt(place, first_line, tuple(map(_format_line, shown_lines))))
    return excerpts


def _choose_record(records: Sequence[LoadedLine]) -> LoadedLine | None:
    """Return the newest record, unless its proof saw different files of that name, as two services may have."""
    if not records:
        return None
    newest = records[-1]
    digests = {record.digest for record in records if record.proof == newest.proof}
    return None if newest.proof and len(digests) > 1 else newest


def _read_masked_lines(system: System, loaded_path: Path, digest: str) -> list[str]:
    """Return the lines of the Python file that has this digest; none if it is not on this machine."""
    if loaded_path.suffix != ".py":
        return []
    for path in _list_candidates(loaded_path, system.folder):
        with suppress(OSError, ValueError, SyntaxError, LookupError, RuntimeError, tokenize.TokenError):
            if path.stat().st_size > _MAX_FILE_SIZE:
                continue
            source = files.read_bytes(path.resolve())
            if hash_source(source) == digest:
                return _mask_source(decode_source(source), system.secrets)
    return []


def _list_candidates(loaded_path: Path, folder: Path) -> Iterator[Path]:
    """Yield a path, and then where a container's file may be near the experiment file."""
    yield loaded_path
    roots = [folder, *folder.parents[:2], *folder.glob("*/")]
    for start in range(1, len(loaded_path.parts)):
        for root in roots:
            yield root.joinpath(*loaded_path.parts[start:])


def _mask_source(source: str, secrets: Sequence[str]) -> list[str]:
    """Return a module's lines with the secrets of its literals and comments masked. Other code stays readable."""
    lines = source.removesuffix("\n").split("\n")
    for token in tokenize.generate_tokens(StringIO(source).readline):
        if token.type == tokenize.COMMENT:
            number, column = token.start
            lines[number - 1] = lines[number - 1][:column] + _mask_text(token.string, secrets)
    with warnings.catch_warnings(action="ignore"):  # such as the application's invalid escapes
        literals = list(_find_literals(ast.parse(source), is_secret=False))

    # Go backwards, so that a replacement moves no literal that is still to come. Columns count bytes.
    literals.sort(key=lambda pair: (pair[0].lineno, pair[0].col_offset), reverse=True)
    unmasked_lines = tuple(lines)
    for literal, is_secret in literals:
        for number in range(literal.lineno, (literal.end_lineno or literal.lineno) + 1):
            line = lines[number - 1].encode()
            start = literal.col_offset if number == literal.lineno else 0
            end = literal.end_col_offset if number == literal.end_lineno else len(line)
            before, after = _read_context(unmasked_lines, number, start, end)
            masked = _mask_literal(line[start:end].decode(), secrets, before, after, is_secret=is_secret)
            lines[number - 1] = line[:start].decode() + masked + line[end:].decode()
    return lines


def _read_context(lines: Sequence[str], number: int, start: int, end: int | None) -> tuple[str, str]:
    """Return the source before and after a span of bytes in a line, as far as an excerpt could show it."""
    line = lines[number - 1].encode()
    reach = 2 * CONTEXT_LINES
    before = [*lines[max(0, number - 1 - reach) : number - 1], line[:start].decode()]
    after = [line[end:].decode(), *lines[number : number + reach]]
    return "\n".join(before), "\n".join(after)


def _find_literals(node: ast.AST, *, is_secret: bool) -> Iterator[tuple[ast.expr, bool]]:
    """Yield each string or integer under a node, and whether the code around it calls it a credential."""
    if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and type(node.value) in (str, bytes, int)):
        yield node, is_secret
        return
    secret_children = _list_secret_children(node)
    for child in ast.iter_child_nodes(node):
        is_secret_child = (is_secret or child in secret_children) and not _is_lookup_name(node, child)
        yield from _find_literals(child, is_secret=is_secret_child)


def _list_secret_children(node: ast.AST) -> list[ast.AST | None]:
    """Return the values that a node puts under the name of a credential."""
    pairs: list[tuple[ast.AST | None, ast.AST | None]] = []
    match node:
        case ast.Assign(targets, value):
            pairs = [(name, value) for target in targets for name in getattr(target, "elts", [target])]
        case ast.AnnAssign() | ast.AugAssign() | ast.NamedExpr():
            pairs = [(node.target, node.value)]
        case ast.keyword():
            pairs = [(node, node.value)]
        case ast.Dict(keys, values):
            pairs = list(zip(keys, values, strict=True))
        case ast.Compare(left, _, [right]):
            pairs = [(left, right), (right, left)]
        case ast.Tuple([name, value]):
            pairs = [(name, value)]
        case ast.List(items) | ast.Tuple(items):  # may be a command, such as `["mysql", "-p…"]`
            words = [str(item.value) if isinstance(item, ast.Constant) else UNKNOWN for item in items]
            return [items[secret.position] for secret in find_command_secrets(words)]
        case ast.arguments():
            pairs = list(zip(reversed(node.posonlyargs + node.args), reversed(node.defaults), strict=False))
            pairs += zip(node.kwonlyargs, node.kw_defaults, strict=True)
        case ast.Call(function, arguments, keywords):
            if _get_name(function) in _LOGIN_CALLS or is_secret_field(_get_name(function)):
                return list(arguments)
            defaults = [keyword for keyword in keywords if keyword.arg == "default"]
            pairs = list(pairwise([*arguments, *defaults]))  # as in `getenv("TOKEN", "…")`
    return [value for name, value in pairs if is_secret_field(_get_name(name))]


def _get_name(node: ast.AST | None) -> str:
    match node:
        case ast.Name(name) | ast.Attribute(_, name) | ast.arg(name) | ast.keyword(str(name)):
            return name
        case ast.Constant(str(name)) if re.fullmatch(r"[\w-]{1,80}", name):
            return name
        case ast.Subscript(_, key) | ast.Call(_, [key, *_]):
            return _get_name(key)
    return ""


def _is_lookup_name(parent: ast.AST, child: ast.AST) -> bool:
    """Return whether a child only says where a value is kept, as in `environ["TOKEN"]`."""
    if isinstance(parent, ast.Call):
        return _get_name(parent.func) in _LOOKUP_CALLS and child in parent.args[:1]
    return isinstance(parent, ast.Subscript) and child is parent.slice


def _mask_literal(text: str, secrets: Sequence[str], before: str, after: str, *, is_secret: bool) -> str:
    """Mask one line of a literal, and keep its quotes."""
    parts = _QUOTED.fullmatch(text)
    if not parts or not parts[2]:
        return text
    opening, content, closing = parts.groups()
    masked = MASK if is_secret else _mask_text(content, secrets, before + opening, closing + after)
    return f"{opening}{masked}{closing}"


def _mask_text(text: str, secrets: Sequence[str], before: str = "", after: str = "") -> str:
    text = mask_message(mask(text, secrets), ())
    text = mask_split_addresses(text, before, after)
    return _RANDOM_WORD.sub(MASK, mask_mail_addresses(text))


def _format_line(line: str) -> str:
    text = escape_lines(line.expandtabs(4).rstrip())
    return text if len(text) <= MAX_LINE_LENGTH else text[: MAX_LINE_LENGTH - 1] + "…"
