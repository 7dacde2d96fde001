"""Replace the secrets of a shell command with `${VARIABLES}`, so that its programs still get the same arguments.

The command is never written anew. A secret's first character becomes the variable, its others are deleted, and all the
quotes stay. `experimento.system.file.shell` later quotes the value for that place.
"""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from celery_accounting.credentials import UNKNOWN, find_command_secrets
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs.variables import REFERENCE, VARIABLE
from experimento.discovery.vault import Vault
from experimento.system.file.shell import HERE_DOCUMENT, SCRIPT

_FILLED = re.compile(rf"{REFERENCE.pattern}|\{{(?:id|prepared)\}}")  # by the suite, whatever the quotes
_EXPANDED = re.compile(r"\$(?:[A-Za-z_]\w*|[\d@*#?$!-]|\{[^}]*\})", re.ASCII)  # by the shell
_SHELL_SYNTAX = re.compile(r"""[\s'"\\$`;&|<>(){]|^~""")
_COMMENT = re.compile(r"#.*")


class _Character(NamedTuple):
    """A character as a program receives it, and where the command spells it."""

    value: str
    start: int
    end: int


_Word = list[_Character]


def protect_command(name: str, command: str, vault: Vault) -> str:
    """Return a shell command whose secrets are variables named after `name`. Raises ConfigurationError."""
    command = VARIABLE.sub(lambda variable: _move_default(variable, vault), command)
    reader = _ShellReader(_read_text(command))
    reader.read_commands()
    secrets = [secret for words in reader.commands for secret in _find_secrets(words)]
    if not secrets or (reader.is_portable and os.name != "nt"):
        return _replace_secrets(command, secrets, name, vault)
    if REFERENCE.search(command):
        raise _make_refusal()
    return vault.variable(name, command)  # a variable that is the whole command is shell source


def protect_template(name: str, text: str, vault: Vault) -> str:
    """Replace the secrets of a text that no shell reads, and keep its own variables."""
    text = VARIABLE.sub(lambda variable: _move_default(variable, vault), text)
    return _replace_secrets(text, list(_find_secrets([_read_text(text)])), name, vault)


def _move_default(variable: re.Match[str], vault: Vault) -> str:
    """Turn `${PGPASSWORD:-secret}` into `${PGPASSWORD}`. The environment still overrides the stored value."""
    name, default = variable.groups("")
    if default.startswith("$") or not find_command_secrets([f"{name}={default}"]):
        return variable[0]
    if _SHELL_SYNTAX.search(default) or vault.values.setdefault(name, default) != default:
        raise _make_refusal()
    return f"${{{name}}}"


def _make_refusal() -> ConfigurationError:
    return ConfigurationError(
        _("No se puede separar un secreto del resto del comando. Escríbalo como {example}.", example="${PASSWORD}")
    )


def _read_text(text: str) -> _Word:
    """Return a text's characters, with an unknown one for each variable and placeholder."""
    tokens = re.finditer(f"{_FILLED.pattern}|(?P<plain>.)", text, re.DOTALL)
    return [_Character(token["plain"] or UNKNOWN, *token.span()) for token in tokens]


def _join_characters(word: _Word) -> str:
    return "".join(character.value for character in word)


def _find_secrets(words: Sequence[_Word]) -> Iterator[_Word]:
    """Yield each run of literal characters that belongs to a secret."""
    spans = find_command_secrets([_join_characters(word) for word in words])
    characters = {character for position, start, end in spans for character in words[position][start:end]}
    literals = {character for character in characters if character.value != UNKNOWN}
    for word in words:
        yield from (list(run) for is_secret, run in groupby(word, literals.__contains__) if is_secret)


def _replace_secrets(text: str, secrets: Sequence[_Word], name: str, vault: Vault) -> str:
    pieces = list(text)
    for secret in secrets:
        for _value, start, end in secret:
            pieces[start:end] = [""] * (end - start)
        pieces[secret[0].start] = vault.variable(name, _join_characters(secret))
    return "".join(pieces)


class _ShellReader:
    """Splits POSIX shell source into `commands`, also those of substitutions and of `sh -c`."""

    def __init__(self, source: _Word) -> None:
        self.commands: list[list[_Word]] = []
        self.is_portable = True  # False if shells differ on what a word means
        self._source = source
        self._text = _join_characters(source)
        self._offset = 0
        self._script_starts = {script.start(2) for script in SCRIPT.finditer(self._text) if _starts_word(script)}

    def read_commands(self, closing: str = "") -> None:
        """Read to the end, or past the `closing` character of a substitution."""
        words: list[_Word] = []
        documents = []
        while (character := self._peek()) and character != closing:
            if comment := _COMMENT.match(self._text, self._offset):
                self.commands.append([self._take(len(comment[0]))])
            elif self._peek(3) == "<<<":
                self._offset += 3
            elif document := HERE_DOCUMENT.match(self._text, self._offset):
                documents.append(document)
                self._offset = document.end()
            elif character in ";&|()\n":
                self.commands.append(words)
                words = []
                self._offset += 1
                if character == "(":
                    self.read_commands(")")
                while character == "\n" and documents:
                    self._read_document(documents.pop(0))
            elif character in " \t<>":
                self._offset += 1
            elif self._peek(2) == "\\\n":
                self._offset += 2
            elif self._offset in self._script_starts:
                self._read_script(self._read_word(closing))
            else:
                words.append(self._read_word(closing))
        self.commands.append(words)
        self._offset += 1

    def _read_script(self, script: _Word) -> None:
        reader = _ShellReader(script)
        reader.read_commands()
        self.commands += reader.commands
        self.is_portable &= reader.is_portable

    def _read_document(self, document: re.Match[str]) -> None:
        """Read a here-document as one word."""
        (delimiter,) = shlex.split(document[2])
        last_line = re.compile(rf"^\t*{re.escape(delimiter)}$", re.MULTILINE).search(self._text, self._offset)
        end = last_line.start() if last_line else len(self._text)
        is_literal = delimiter != document[2]
        body: _Word = []
        while self._offset < end:
            body += self._take(1) if is_literal else self._read_character(escapable="$`\\")
        self.commands.append([body])

    def _read_word(self, closing: str) -> _Word:
        word = self._take_unknown(1) if self._peek() == "~" else []
        quote = ""
        while (character := self._peek()) and (quote or character not in f" \t\n;&|()<>{closing}"):
            is_ansi_string = not quote and self._peek(2) == "$'"
            is_escaped_twice = closing == "`" and character == "\\"
            if is_ansi_string or is_escaped_twice:
                self.is_portable = False
            if character in (quote or "'\""):
                quote = "" if quote else character
                self._offset += 1
            elif quote == "'":
                word += self._take(1)
            else:
                word += self._read_character(escapable='$`\\"' if quote else None)
        return word

    def _read_character(self, *, escapable: str | None) -> _Word:
        """Read a character, an escape or an expansion. With None, a backslash escapes any character."""
        pair = self._peek(2)
        if pair == "\\\n":
            self._offset += 2
            return []
        if len(pair) == 2 and pair[0] == "\\" and (escapable is None or pair[1] in escapable):
            backslash, escaped = self._take(2)
            return [escaped._replace(start=backslash.start)]
        for opening, closing in (("$(", ")"), ("`", "`")):
            if pair.startswith(opening):
                output = self._take_unknown(len(opening))
                self.read_commands(closing)
                return output
        if parameter := _EXPANDED.match(self._text, self._offset):
            return self._take_unknown(len(parameter[0]))
        return self._take(1)

    def _peek(self, length: int = 1) -> str:
        return self._text[self._offset : self._offset + length]

    def _take(self, length: int) -> _Word:
        self._offset += length
        return self._source[self._offset - length : self._offset]

    def _take_unknown(self, length: int) -> _Word:
        return [self._take(length)[0]._replace(value=UNKNOWN)]


def _starts_word(script: re.Match[str]) -> bool:
    """Return whether a shell's name is whole, unlike the `sh` of `ssh -c`."""
    return script.string[: script.start()][-1:] in " \t\n;&|(/"
