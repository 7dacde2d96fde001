"""Split pasted text into commands and words, as bash or Windows cmd would. Nothing is ever run."""

import re
from collections.abc import Callable, Iterator

from comun.errors import ConfigurationError
from comun.i18n.language import _

UNSET = re.compile("\ue000(\\w+)\ue001")  # stands for a `$NAME` without a value; a login may still supply it
Lookup = Callable[[str], str | None]

_IS_CMD = re.compile(r'\A\s*curl(?:\.exe)?\s+\^"|\A[^\']*(?:\^\n|\s\^"|\s"[{\[]+"")|\A\s*curl\.exe\s[^\']*\Z')
_NEXT_CMD = re.compile(r"(?:\s&&?\s*|(?<!\^)\n\s*)(?=curl(?:\.exe)?\s)")
_CMD_TOKEN = re.compile(r'(\\*)"|\\\\|.', re.DOTALL)
_BASH_TOKEN = re.compile(
    r"""(?P<blank>[ \t\u00a0]+|[\\`][ \t]*\n|\\(?=[ \t]+-))|(?P<end>\n|;|&&|&(?=\s|\Z))
      |\$'(?P<ansi>(?:[^'\\]|\\.)*+)'|'(?P<single>[^']*+)'|"(?P<double>(?:[^"\\]|\\.)*+)"|\\(?P<escaped>.|\Z)
      |(?P<plain>[^\s'"\\;|<>`$]++|\$\{\w+\}|\$\w*+(?![('{]))""",
    re.VERBOSE | re.DOTALL,
)
_IN_DOUBLE = re.compile(r"""\\([$`"\\\n])|\$(?:([A-Za-z_]\w*)|\{(\w+)\})|\$[({]|`""")
_ANSI = re.compile(r"\\(?:x([0-9a-fA-F]{1,2})|([0-7]{1,3})|u([0-9a-fA-F]{1,4})|U(00[01][0-9a-fA-F]{5})|(.))", re.DOTALL)
_ANSI_LETTERS = dict(zip("abeEfnrtv\\'\"?", "\a\b\x1b\x1b\f\n\r\t\v\\'\"?", strict=True))
_SURROGATE_PAIR = re.compile("[\ud800-\udbff][\udc00-\udfff]")


def commands(text: str, lookup: Lookup) -> list[list[str]]:
    """Return the words of each command. `lookup` gives the value of `$NAME`. Raises ConfigurationError."""
    text = re.sub(r"\A\s*[$>] ", "", text.replace("\r\n", "\n"))  # a prompt
    if _IS_CMD.search(text):
        return [list(_cmd_words(command)) for command in _NEXT_CMD.split(text.strip())]
    return [words for words in _bash_commands(text, lookup) if words]


def _bash_commands(text: str, lookup: Lookup) -> Iterator[list[str]]:
    words: list[str] = []
    place, is_in_word = 0, False
    while place < len(text):
        if text[place] == "#" and not is_in_word:
            place = (text + "\n").index("\n", place)
            continue
        if (token := _BASH_TOKEN.match(text, place)) is None:
            raise _unreadable(text[place : place + 2])
        kind, place = token.lastgroup or "", token.end()
        if kind == "end":
            yield words
            words = []
        elif kind != "blank":
            value = token[kind]
            value = (
                _ansi(value) if kind == "ansi" else _expanded(value, lookup) if kind in ("double", "plain") else value
            )
            words.append(words.pop() + value if is_in_word else value)
        is_in_word = kind not in ("blank", "end")
    yield words


def _unreadable(text: str) -> ConfigurationError:
    if text.lstrip("$")[:1] in ("'", '"'):
        return ConfigurationError(_("el comando curl tiene unas comillas sin cerrar"))
    sign = text if text[0] == "$" else text[0]
    return ConfigurationError(_("el comando curl lleva «{sign}», que necesita un shell; aquí no se ejecuta", sign=sign))


def _expanded(text: str, lookup: Lookup) -> str:
    def replacement(match: re.Match[str]) -> str:
        if match[1]:
            return match[1].strip("\n")
        if name := match[2] or match[3]:
            return lookup(name) or f"\ue000{name}\ue001"
        raise _unreadable(match[0])

    return _IN_DOUBLE.sub(replacement, text)


def _ansi(text: str) -> str:
    """Decode the inside of `$'…'`. Bytes that are not UTF-8 become surrogate escapes."""

    def character(escape: re.Match[str]) -> str:
        if escape[1] or escape[2]:
            byte = int(escape[1], 16) if escape[1] else int(escape[2], 8) & 0xFF
            return bytes([byte]).decode(errors="surrogateescape")
        if code := escape[3] or escape[4]:
            return chr(min(int(code, 16), 0x10FFFF))
        return _ANSI_LETTERS.get(escape[5], escape[0])

    text = _ANSI.sub(character, text)
    text = _SURROGATE_PAIR.sub(lambda pair: pair[0].encode("utf-16", "surrogatepass").decode("utf-16"), text)
    try:
        return text.encode(errors="surrogateescape").decode(errors="surrogateescape")
    except UnicodeEncodeError:  # half of a surrogate pair
        return text


def _without_carets(text: str) -> str:
    """Apply cmd's escapes: outside quotes a caret makes the next character literal, and it joins lines."""
    characters, is_quoted = [], False
    for token in re.finditer(r"\^\n\n?|\^.|.", text, re.DOTALL):
        if token[0].startswith("^\n"):
            characters.append(token[0][2:])
        elif token[0][0] == "^" and len(token[0]) > 1 and not is_quoted:
            characters.append(token[0][1])
        else:
            is_quoted ^= token[0][-1] == '"'
            characters.append(token[0])
    return "".join(characters)


def _cmd_words(command: str) -> Iterator[str]:
    """Split a command by the rules of Microsoft's C runtime. Browsers that write `^"` double every backslash."""
    text, doubles_backslashes = _without_carets(command), '^"' in command
    word: str | None = None
    place, is_quoted = 0, False
    while token := _CMD_TOKEN.match(text, place):
        place, piece = token.end(), token[0]
        if token[1] is not None:
            piece = token[1][: len(token[1]) // 2]
            is_doubled = is_quoted and not len(token[1]) % 2 and text.startswith('"', place)
            if len(token[1]) % 2 or is_doubled:
                piece, place = piece + '"', place + is_doubled
            else:
                is_quoted = not is_quoted
        elif piece == "\\\\" and doubles_backslashes:
            piece = "\\"
        elif piece.isspace() and not is_quoted:
            yield from () if word is None else (word,)
            word = None
            continue
        word = (word or "") + piece
    if is_quoted:
        raise _unreadable('"')
    yield from () if word is None else (word,)
