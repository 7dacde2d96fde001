"""Read from a module's source the messages that it can put together. No code is run.

A string constant does not say whether it is a message or a password. Its place in the syntax does.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice, product
from pathlib import Path
from typing import NamedTuple

from celery_accounting.secret_patterns import is_secret

_VALUE = "\0"  # stands in a message for what is put into it
_MAX_VARIANTS = 16  # of one expression or variable
_MAX_FILE_SIZE = 500_000  # bytes; a longer module holds data
_PERCENT_FIELD = re.compile(r"%%|%(?:\(\w+\))?[-#+ \d.*]*[a-zA-Z]")
_BRACE_FIELD = re.compile(r"\{\{|\}\}|\{(?:[^{}]|\{\w*\})*\}")
_ERROR_CALL = re.compile(r"(?:Error|Exception|^Reject|^__init__|^exit|^abort)$")
_MESSAGE_NAME = re.compile(r"(?i)(?:msg|message|mensaje|reason|motivo|detail|description|error)s?$")
_WORD = re.compile(r"[^\W\d_]{2}")


class Template(NamedTuple):
    """The written parts of a message, with a value between each two: `("card ", " declined", "")`."""

    parts: tuple[str, ...]
    lines: range  # of its statement
    is_sentence: bool  # it has a space, unlike most passwords and addresses

    def match(self, text: str) -> list[tuple[int, int]]:
        """Return where the parts are in a message; nothing unless the whole message fits."""
        first, *others = self.parts
        if not others or not text.startswith(first):
            return [(0, len(text))] if text == first else []
        *middle, last = others
        spans = [(0, len(first))]
        for part in middle:
            start = text.find(part, spans[-1][1])
            if start < 0:
                return []
            spans.append((start, start + len(part)))
        if not text.endswith(last, spans[-1][1]):
            return []
        return [span for span in [*spans, (len(text) - len(last), len(text))] if span[0] < span[1]]


@lru_cache(maxsize=256)
def read_templates(file: str) -> tuple[Template, ...]:
    """Return a module's messages, the longest first; none if its source cannot be read."""
    try:
        path = Path(file)
        if path.stat().st_size > _MAX_FILE_SIZE:
            return ()
        templates = set(_Reader().read(ast.parse(path.read_bytes())))
    except (OSError, SyntaxError, ValueError, RecursionError):
        return ()
    return tuple(sorted(templates, key=lambda template: (-sum(map(len, template.parts)), template.parts)))


class _Reader:
    """Follows a module's strings from its first line to its last. Variables of one name count as one."""

    def __init__(self) -> None:
        self._variables: dict[str, list[str]] = {}  # the latest assignment first
        self._parameters: dict[str, list[str]] = {}  # of each function

    def read(self, node: ast.AST, function: str = "", lines: range = range(0)) -> Iterator[Template]:
        if isinstance(node, ast.stmt):
            lines = range(node.lineno, (node.end_lineno or node.lineno) + 1)
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            function = node.name
            self._parameters[function] = [each.arg for each in node.args.args if each.arg not in ("self", "cls")]
        for text in self._list_messages(node, function):
            if _WORD.search(text):
                yield Template(tuple(text.split(_VALUE)), lines, " " in text)
        for child in ast.iter_child_nodes(node):
            if child._fields and not isinstance(child, (ast.Name, ast.Constant)):
                yield from self.read(child, function, lines)

    def _list_messages(self, node: ast.AST, function: str) -> Iterator[str]:
        """Yield any sentence with a value in it, and a constant only where the code uses it as a message."""
        if isinstance(node, (ast.Assign, ast.AnnAssign, ast.AugAssign)):
            yield from self._assign(node)
        elif isinstance(node, (ast.JoinedStr, ast.BinOp, ast.Call)):
            yield from (text for text in self._expand(node) if _VALUE in text and " " in text)
        elif isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Constant):
            key = node.slice.value
            if isinstance(key, str) and key.isidentifier():
                yield repr(key)  # the KeyError of `order["amount"]`
        for message in self._list_message_nodes(node, function):
            is_variable = bool(_get_name(message))  # `raise KeyError(word)` writes no message
            yield from (text for text in self._expand(message) if " " in text or not is_variable)

    def _list_message_nodes(self, node: ast.AST, function: str) -> list[ast.expr]:
        if isinstance(node, ast.Raise) and isinstance(node.exc, ast.Call):
            return node.exc.args
        if isinstance(node, ast.Assert) and node.msg:
            return [node.msg]
        if isinstance(node, ast.Return) and node.value and function == "__str__":
            return [node.value]
        if not isinstance(node, ast.Call):
            return []
        name = _get_name(node.func)
        named = [*zip(self._parameters.get(name, ()), node.args), *((each.arg, each.value) for each in node.keywords)]
        messages = [value for parameter, value in named if _MESSAGE_NAME.search(parameter or "")]
        return messages + node.args if _ERROR_CALL.search(name) else messages

    def _assign(self, node: ast.Assign | ast.AnnAssign | ast.AugAssign) -> list[str]:
        """Remember a variable's texts, and return those that are messages by themselves."""
        name = _get_name(node.targets[0] if isinstance(node, ast.Assign) else node.target)
        texts = self._expand(node.value)
        if not name or (texts == [_VALUE] and not isinstance(node, ast.AugAssign)) or is_secret(name):
            return []
        earlier = self._variables.get(name, [])
        if isinstance(node, ast.AugAssign):
            texts = _concatenate([earlier or [_VALUE], texts])
        self._variables[name] = [*texts, *earlier][:_MAX_VARIANTS]
        is_message = _MESSAGE_NAME.search(name)
        return [text for text in texts if " " in text and (is_message or _VALUE in text)]

    def _expand(self, node: ast.AST | None) -> list[str]:
        """Return the texts that an expression may give."""
        texts = [_VALUE]
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            texts = [node.value]
        elif isinstance(node, (ast.Name, ast.Attribute)):
            texts = self._variables.get(_get_name(node), texts)
        elif isinstance(node, ast.IfExp):
            texts = self._expand(node.body) + self._expand(node.orelse)
        elif isinstance(node, ast.BoolOp):
            texts = [text for value in node.values for text in self._expand(value)]
        elif isinstance(node, ast.JoinedStr):
            texts = _concatenate([self._expand_part(part) for part in node.values])
        elif isinstance(node, ast.BinOp) and isinstance(node.op, ast.Add):
            texts = _concatenate([self._expand_part(node.left), self._expand_part(node.right)])
        elif isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mod):
            texts = [_PERCENT_FIELD.sub(_replace_field, text) for text in self._expand(node.left)]
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "format":
            texts = [_BRACE_FIELD.sub(_replace_field, text) for text in self._expand(node.func.value)]
        elif isinstance(node, ast.Call) and _get_name(node.func) in ("_", "gettext") and node.args:
            texts = self._expand(node.args[0])
        return texts

    def _expand_part(self, node: ast.expr) -> list[str]:
        """Return the texts of a part of a message. A variable is a value, unless it holds a message or its start."""
        if isinstance(node, ast.FormattedValue):
            return self._expand_part(node.value) if _get_name(node.value) else [_VALUE]
        texts = self._expand(node)
        name = _get_name(node)
        if not name:
            return texts
        is_message = _MESSAGE_NAME.search(name)
        sentences = [text for text in texts if " " in text]
        return [_VALUE, *(text for text in sentences if is_message or _VALUE in text or text.endswith(" "))]


def _get_name(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def _concatenate(parts: list[list[str]]) -> list[str]:
    return ["".join(texts) for texts in islice(product(*parts), _MAX_VARIANTS)]


def _replace_field(field: re.Match[str]) -> str:
    return field[0][0] if field[0] in ("%%", "{{", "}}") else _VALUE
