"""Expand `${NAME}` in a POSIX shell command without allowing shell injection.

Each value is quoted and assigned to a shell variable before the command, which then refers to that variable. The shell
never parses the result of an expansion, so misjudging the quoting context cannot execute a value.
"""

import re
import shlex
from collections.abc import Callable

from comun.i18n.language import _
from comun.inputs.variables import LITERAL, VARIABLE, Lookup

is_plain_word = re.compile(r"[\w@%+:,./-]+", re.ASCII).fullmatch  # means the same in every context
HERE_DOCUMENT = re.compile(r"""<<(-?)[ \t]*((?:[\w.-]|\\\w|'[^'\n]*'|"[^"\n]*")+)""")
SCRIPT = re.compile(  # `sh -c '…'`: another shell parses the argument again
    r"""((?:ba|da|a|k|z)?sh(?:[ \t]+(?:-\w+|pipefail))*?[ \t]+-\w*c[ \t]+)"""
    r"""('[^']*+'|"(?>[^"\\`$]|\\.|\$(?=\{))*+")(?![^\s;&|)<>])""",
    re.DOTALL,
)
_ASSIGNMENTS = re.compile(r"""\A(?>\s*\w+=(?>[^\s;'"]|'[^']*'|"[^"]*")*+;?)*+""")
_PROGRAM_FOLLOWS = re.compile(  # the start of a command, then assignments and words that precede a program
    r"""(?<!\\)[;&|(`\n]\s*+(?>(?:\w+=(?>[^\s'"]|'[^']*'|"[^"]*")*+|exec|env|nohup|if|then|else|do)[ \t]++)*+\Z"""
).search
_LOOKBACK = 1_000  # characters
_REFERENCES = {"'": "'\"${%s}\"'", '"': "${%s}"}  # by the open quote; elsewhere the reference needs its own quotes
_BOUNDARY = " \t\n;&|("


def expand(command: str, lookup: Lookup, protect: Callable[[str], str] = str) -> str:
    """Return the command with each variable replaced so that its value reaches the program as one literal word.

    There are two exceptions. A variable in the program position may include arguments. A default, or a variable that is
    the whole command, is treated as shell source. The text of an escape, such as `${'${HOME}'}`, goes through `protect`
    to the shell. Raises ValueError for a value that cannot be passed.
    """
    if whole := VARIABLE.fullmatch(command.strip()):
        return lookup(whole) or whole[2]
    # The quotes of an escape are not the shell's, so a null character, which no command has, stands in for each.
    literals = (protect(escape["literal"]) for escape in LITERAL.finditer(command))
    return re.sub("\0", lambda _mark: next(literals, "\0"), _Expansion(LITERAL.sub("\0", command), lookup).result())


def get_program_name(command: str) -> str:
    """Return the program name of an expanded command, skipping leading assignments, which may hold secrets."""
    words = _ASSIGNMENTS.sub("", command).split()
    return words[0] if words else "sh"


class _Expansion:
    """One pass over a command that tracks quotes, command substitutions, comments and here-documents."""

    def __init__(self, command: str, lookup: Lookup) -> None:
        self._command = command
        self._lookup = lookup
        self._values: dict[str, str] = {}  # by the name of the shell variable
        self._open = [""]  # quotes and parentheses, the innermost last
        self._documents: list[re.Match[str]] = []  # here-documents that start after this line

    def result(self) -> str:
        parts = []
        offset = 0
        while offset < len(self._command):
            text, offset = self._expand_token(offset)
            parts.append(text)
        # Two quotes split `{id}`, so that the request's id does not replace it inside a value.
        quoted = {name: shlex.quote(value).replace("{id}", "{''id}") for name, value in self._values.items()}
        return "".join([*(f"{name}={value}; " for name, value in quoted.items()), *parts])

    def _expand_token(self, offset: int) -> tuple[str, int]:
        """Return the expanded token at offset `offset` and the offset after it."""
        command = self._command
        inside = self._open[-1]
        char = command[offset]
        if variable := VARIABLE.match(command, offset):
            if inside not in _REFERENCES and self._is_program(variable):
                return self._expand_program(variable), variable.end()
            return self._make_reference(variable, _REFERENCES.get(inside, '"${%s}"')), variable.end()
        end = offset + 1
        if char == inside and char in "'\"`":
            self._open.pop()
        elif inside == "'":
            pass
        elif char == "\\":
            end += 1
        elif char == "`" or command.startswith("$(", offset):
            self._open.append("`" if char == "`" else "(")
            end += char == "$"
        elif inside != '"':
            return self._expand_unquoted(offset)
        return command[offset:end], end

    def _expand_unquoted(self, offset: int) -> tuple[str, int]:
        command = self._command
        char = self._command[offset]
        end = offset + 1
        before = command[offset - 1] if offset else " "
        if char in "'\"(":
            self._open.append(char)
        elif char == ")" and self._open[-1] == "(":
            self._open.pop()
        elif char == "#" and before in _BOUNDARY:
            end = self._find_line_end(offset)
        elif char == "\n" and self._documents:
            return self._expand_here_documents(end)
        elif before != "<" and (document := HERE_DOCUMENT.match(command, offset)):
            self._documents.append(document)
            end = document.end()
        elif before in f"{_BOUNDARY}/" and (script := SCRIPT.match(command, offset)) and VARIABLE.search(script[2]):
            source = script[2][1:-1]
            source = re.sub(r'\\([$`"\\])', r"\1", source) if script[2][0] == '"' else source
            return script[1] + shlex.quote(expand(source, self._lookup)), script.end()
        return command[offset:end], end

    def _expand_here_documents(self, offset: int) -> tuple[str, int]:
        lines = ["\n"]
        for document in self._documents:
            (delimiter,) = shlex.split(document[2])
            while offset < len(self._command):
                line = self._command[offset : self._find_line_end(offset) + 1]
                offset += len(line)
                if line.lstrip("\t" if document[1] else "").removesuffix("\n") == delimiter:
                    lines.append(line)
                    break
                lines.append(self._expand_document_line(line, delimiter, is_literal=delimiter != document[2]))
        self._documents.clear()
        return "".join(lines), offset

    def _expand_document_line(self, line: str, delimiter: str, *, is_literal: bool) -> str:
        """Expand a here-document line. With a quoted delimiter, insert values literally unless they would end it."""
        if not is_literal:
            return VARIABLE.sub(lambda variable: self._make_reference(variable, "${%s}"), line)
        filled = VARIABLE.sub(lambda variable: self._lookup(variable) or variable[2] or "", line)
        if filled != line and delimiter in (text_line.lstrip("\t") for text_line in filled.split("\n")):
            raise ValueError(_("el valor de una variable contiene el delimitador «{word}»", word=delimiter))
        return filled

    def _is_program(self, variable: re.Match[str]) -> bool:
        """Return whether a variable is the whole first word of a command."""
        start, end = variable.span()
        before = self._command[start - _LOOKBACK : start] if start > _LOOKBACK else f";{self._command[:start]}"
        return self._command[end : end + 1] in " \t\n;&|)`<>" and _PROGRAM_FOLLOWS(before) is not None

    def _expand_program(self, variable: re.Match[str]) -> str:
        """Split a value into a program and its arguments, without expanding anything in it."""
        if (value := self._lookup(variable)) is None:
            return variable[2]
        try:
            words = shlex.split(value)
        except ValueError:  # an open quote
            words = [value]
        return " ".join(
            word if is_plain_word(word.replace("=", "")) else self._store_value(word, '"${%s}"') for word in words
        )

    def _make_reference(self, variable: re.Match[str], form: str) -> str:
        value = self._lookup(variable)
        if value is None or is_plain_word(value):
            return value or variable[2]
        return self._store_value(value, form)

    def _store_value(self, value: str, form: str) -> str:
        name = f"_experimento_{len(self._values)}"
        self._values[name] = value
        return form % name

    def _find_line_end(self, offset: int) -> int:
        end = self._command.find("\n", offset)
        return len(self._command) if end < 0 else end
