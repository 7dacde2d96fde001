"""Split pasted text into commands and words, as bash, Windows cmd or PowerShell would. Nothing is ever run."""

import re
from collections.abc import Callable, Iterator

from comun.errors import ConfigurationError
from comun.i18n.language import _

UNSET = re.compile("\ufdd0(\\w+)\ufdd1")  # stands for a `$NAME` without a value; a login may still supply it
Lookup = Callable[[str], str | None]

_IS_CMD = re.compile(r'\A\s*curl(?:\.exe)?\s+\^"|\A[^\']*(?:\^\n|\s\^"|\s"[{\[]+"")|\A\s*curl\.exe\s[^\']*\Z')
_IS_POWERSHELL = re.compile(  # a backtick that continues a line, or curl.exe with PowerShell's quotes or variables
    r"""\A(?>\$'(?>[^'\\]|\\.)*+'|'[^']*+'|"(?>[^"\\`]|[\\`].)*+"|\\.|[^'"`\\])*+`[ \t]*\n"""
    r"""|\A\s*curl\.exe\s(?!.*(?:\\\n|\^"))(?:[^']*?`"|.*?\$\{?env:|(?!.*\$')[^"']*+')""",
    re.DOTALL,
)
_NEXT_CMD = re.compile(r"(?:\s&&?\s*|(?<!\^)\n[ \t]*+)(?=curl(?:\.exe)?\s)")
_CMD_TOKEN = re.compile(r'(\\*)"|\\\\|.', re.DOTALL)
_BASH_TOKEN = re.compile(
    r"""(?P<joined>(?<=\S)\\\n(?=[^\s-]))|(?P<blank>[ \t\u00a0]+|\\[ \t]*\n|\\(?=[ \t]+-))
      |(?P<end>\n|;|&&|&(?=\s|\Z))
      |\$'(?P<ansi>(?>[^'\\]|\\.)*+)'|'(?P<single>[^']*+)'|"(?P<double>(?>[^"\\]|\\.)*+)"|\\(?P<escaped>.|\Z)
      |(?P<plain>[^\s'"\\;|<>`$]++|\$\{\w+\}|\$\w*+(?![('{]))""",
    re.VERBOSE | re.DOTALL,
)
_POWERSHELL_TOKEN = re.compile(  # Postman continues lines with a backtick, but escapes quotes as bash does
    r"""(?P<blank>[ \t\u00a0]+|`[ \t]*\n|`(?=[ \t]+-))|(?P<end>\n|;|&&)|`(?P<escaped>.|\Z)
      |'(?P<doubled>(?>'\\''|''|[^'])*+)'|"(?P<expandable>(?>`.|""|\\"(?![ \t]*(?:`?\n|\Z)|[ \t]+-)|[^"`])*+)"
      |(?P<bare>[^\s'";|<>`]++)""",
    re.VERBOSE | re.DOTALL,
)
_IN_POWERSHELL = re.compile(
    r""""(")|`(.)|\$(?:(?:env:)?([A-Za-z_]\w*)|\{(?:env:)?(\w+)\})|\$\(""", re.DOTALL | re.IGNORECASE
)
_TYPOGRAPHIC = "\u201c\u201d\u201e\u2018\u2019\u201a\u00ab"  # the quotes that word processors and chats substitute
# Where a straight quote or a hyphen must have been: at the start of a word or of an option's value.
_MISTYPED = re.compile(rf"(?:-\w|--[\w-]+=|\$)?([{_TYPOGRAPHIC}])|([\u2013\u2014])[\w-]")
_MISTYPED_JSON = re.compile(rf"\s*(?:\[\s*)?\{{\s*([{_TYPOGRAPHIC}])")
_IN_DOUBLE = re.compile(r"""\\([$`"\\\n])|\$(?:([A-Za-z_]\w*)|\{(\w+)\})|\$[({]|`""")
_ANSI = re.compile(
    r"\\(?:x(?P<hex>[0-9a-fA-F]{1,2})|(?P<octal>[0-7]{1,3})|u(?P<unicode>[0-9a-fA-F]{1,4})"
    r"|U(?P<long_unicode>00[01][0-9a-fA-F]{5})|(?P<letter>.))",
    re.DOTALL,
)
_ANSI_LETTERS = dict(zip("abeEfnrtv\\'\"?", "\a\b\x1b\x1b\f\n\r\t\v\\'\"?", strict=True))
_HIGH_BYTE = re.compile("[\udc80-\udcff]")
_CONTROL = re.compile("[\0-\x08\x0e-\x1a\x1c-\x1f\udc80-\udc9f]")  # of Latin-1; they tell binary data from text
_RESERVED = re.compile("[\ufdd0-\ufdef]")
_SURROGATE_PAIR = re.compile("[\ud800-\udbff][\udc00-\udfff]")


def split_commands(text: str, lookup: Lookup) -> list[list[str]]:
    """Return the words of each command. `lookup` gives the value of `$NAME`. Raises ConfigurationError."""
    text = re.sub(r"\A\s*[$>] ", "", text.replace("\r\n", "\n"))  # a prompt
    if _RESERVED.search(text):
        raise ConfigurationError(
            _("la petición lleva datos binarios: guárdelos en un archivo y use --data-binary @RUTA")
        )
    if _IS_POWERSHELL.search(text):
        result = list(_split_commands(text, _POWERSHELL_TOKEN, lookup))
    elif _IS_CMD.search(text):
        result = [list(_split_cmd_words(command)) for command in _NEXT_CMD.split(text.strip())]
    else:
        result = list(_split_commands(text, _BASH_TOKEN, lookup))
    for word in (word for words in result for word in words):
        _refuse_typography(_MISTYPED_JSON.match(word))
    return [words for words in result if words]


def decode_latin1(text: str) -> str:
    r"""Read the bytes that are not UTF-8 as Latin-1, unless the text is binary: Firefox writes `é` as `\xe9`."""
    if _CONTROL.search(text):
        return text
    return _HIGH_BYTE.sub(lambda byte: chr(ord(byte[0]) & 0xFF), text)


def _split_commands(text: str, tokens: re.Pattern[str], lookup: Lookup) -> Iterator[list[str]]:
    words: list[list[str]] = []  # each in pieces
    start = 0
    is_in_word = False
    while start < len(text):
        if not is_in_word and text[start] == "#":
            start = end if (end := text.find("\n", start)) >= 0 else len(text)
            continue
        _refuse_typography(None if is_in_word else _MISTYPED.match(text, start))
        if (token := tokens.match(text, start)) is None:
            raise _make_syntax_error(text[start:])
        kind = token.lastgroup or ""
        start = token.end()
        if kind == "end":
            yield ["".join(pieces) for pieces in words]
            words = []
        elif kind != "blank":
            words += [] if is_in_word else [[]]
            words[-1].append(_unquote(kind, token[kind], lookup))
        is_in_word = kind not in ("blank", "end")
    yield ["".join(pieces) for pieces in words]


def _unquote(kind: str, text: str, lookup: Lookup) -> str:
    """Return the text that a token stands for. `kind` is the name of its group."""
    if kind == "ansi":
        return _decode_ansi(text)
    if kind in ("double", "plain"):
        return _expand_bash(text, lookup)
    if kind in ("expandable", "bare", "doubled"):
        text = re.sub(r"'\\''|''", "'", text) if kind == "doubled" else _expand_powershell(text, lookup)
        # Windows PowerShell passes a double quote on only after a backslash.
        return text if re.search(r'(?<!\\)"', text) else re.sub(r'(?<!\\)((?>\\\\)*+)\\"', _halve_backslashes, text)
    return "" if kind == "joined" else text


def _halve_backslashes(backslashes: re.Match[str]) -> str:
    return backslashes[1][::2] + '"'


def _refuse_typography(mistake: re.Match[str] | None) -> None:
    if mistake and mistake[1]:
        raise ConfigurationError(
            _("el comando curl lleva comillas tipográficas ({sign}): cámbielas por comillas rectas (\" o ')",
              sign=mistake[1])
        )  # fmt: skip
    if mistake:
        raise ConfigurationError(
            _("el comando curl lleva una raya tipográfica ({sign}): cámbiela por guiones (- o --)", sign=mistake[2])
        )


def _make_syntax_error(text: str) -> ConfigurationError:
    if text.lstrip("$")[:1] in ("'", '"'):
        _refuse_typography(re.search(rf"([{_TYPOGRAPHIC}])(?!\S)", text))
        return ConfigurationError(_("el comando curl tiene unas comillas sin cerrar"))
    sign = text[:2] if text[0] == "$" else text[0]
    return ConfigurationError(_("el comando curl lleva «{sign}», que necesita un shell; aquí no se ejecuta", sign=sign))


def _expand_variable(match: re.Match[str], name: str | None, lookup: Lookup) -> str:
    if name is None:
        raise _make_syntax_error(match[0])
    return lookup(name) or f"\ufdd0{name}\ufdd1"


def _expand_bash(text: str, lookup: Lookup) -> str:
    return _IN_DOUBLE.sub(
        lambda match: match[1].strip("\n") if match[1] else _expand_variable(match, match[2] or match[3], lookup), text
    )


def _expand_powershell(text: str, lookup: Lookup) -> str:
    def expand_match(match: re.Match[str]) -> str:
        if escaped := match[1] or match[2]:
            return _ANSI_LETTERS[escaped] if escaped in "abefnrtv" else escaped
        return _expand_variable(match, match[3] or match[4], lookup)

    return _IN_POWERSHELL.sub(expand_match, text)


def _decode_ansi(text: str) -> str:
    """Decode the inside of `$'…'`. Unless its bytes are all UTF-8, they become surrogate escapes."""

    def decode_escape(escape: re.Match[str]) -> str:
        if escape["hex"] or escape["octal"]:
            byte = int(escape["hex"], 16) if escape["hex"] else int(escape["octal"], 8) & 0xFF
            return bytes([byte]).decode(errors="surrogateescape")
        if code := escape["unicode"] or escape["long_unicode"]:
            return chr(min(int(code, 16), 0x10FFFF))
        return _ANSI_LETTERS.get(escape["letter"], escape[0])

    # Firefox writes the characters above U+00FF as `\u`, so the bytes beside one are Latin-1 even if they are valid.
    is_latin1 = any(escape["unicode"] and int(escape["unicode"], 16) > 0xFF for escape in _ANSI.finditer(text))
    text = _ANSI.sub(decode_escape, text)
    text = _SURROGATE_PAIR.sub(lambda pair: pair[0].encode("utf-16", "surrogatepass").decode("utf-16"), text)
    text = re.sub("[\ud800-\udc7f\udd00-\udfff]", "\0", text)  # half of a pair is no text either
    try:
        return text if is_latin1 else text.encode(errors="surrogateescape").decode()
    except UnicodeError:
        return text


def _strip_carets(text: str) -> str:
    """Apply cmd's escapes: outside quotes a caret makes the next character literal, and it joins lines."""
    characters = []
    is_quoted = False
    for token in re.finditer(r"\^\n\n?|\^.|.", text, re.DOTALL):
        if token[0].startswith("^\n"):
            characters.append(token[0][2:])
        elif token[0][0] == "^" and len(token[0]) > 1 and not is_quoted:
            characters.append(token[0][1])
        else:
            is_quoted ^= token[0][-1] == '"'
            characters.append(token[0])
    return "".join(characters)


def _split_cmd_words(command: str) -> Iterator[str]:
    """Split a command by the rules of Microsoft's C runtime. Browsers that write `^"` double every backslash."""
    text = _strip_carets(command)
    doubles_backslashes = '^"' in command
    word: str | None = None
    offset = 0
    is_quoted = False
    while token := _CMD_TOKEN.match(text, offset):
        offset = token.end()
        piece = token[0]
        if token[1] is not None:
            piece = token[1][: len(token[1]) // 2]
            is_doubled = is_quoted and not len(token[1]) % 2 and text.startswith('"', offset)
            if len(token[1]) % 2 or is_doubled:
                piece = piece + '"'
                offset += is_doubled
            else:
                is_quoted = not is_quoted
        elif piece == "\\\\" and doubles_backslashes:
            piece = "\\"
        elif word is None and (mistake := _MISTYPED.match(text, token.start())):
            _refuse_typography(mistake)
        elif piece.isspace() and not is_quoted:
            yield from () if word is None else (word,)
            word = None
            continue
        word = (word or "") + piece
    if is_quoted:
        raise _make_syntax_error(f'"{word}')
    yield from () if word is None else (word,)
