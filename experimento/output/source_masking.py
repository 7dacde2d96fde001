"""Show Python source without its values, for a user's edits and for the excerpts of a proof.

Names and operators stay, and every line keeps its number. A string, a comment or a long number stays only if it is a
key, or if the shipped file has it. Python's own tokenizer cannot serve: it stops at a mistake or at a cut.
"""

import keyword
import re
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise

from celery_accounting.secret_patterns import MASK, is_secret_field
from comun.secrets import mask

_TOKEN = re.compile(
    r"(?P<comment>#)(?P<remark>[^\n]*)"
    r"""|(?P<prefix>(?i:[rbfut]{0,2}))(?P<quote>(?P<triple>"{3}|'{3})|["'])"""
    r"(?P<content>(?:\\[\s\S]|(?(triple)[\s\S]|[^\n]))*?)(?P<end>(?P=quote)|(?(triple)\Z|(?=\n|\Z)))"
    r"|(?P<number>\d\w*)(?:\.\d*)?|\.\d+|(?P<name>\w+)|\S"
)
_FIELD = re.compile(r"\{\{|\}\}|\{(?P<code>(?:[^{}]|\{[^{}]*\})*)\}")
_KEY = re.compile(r"(?:[^\W\d]{1,24}\d{0,3}(?:[ .:_-]|\Z)){1,6}")  # words, unlike a token or an address
_KEY_CALLS = frozenset(("get", "getenv", "pop", "setdefault", "itemgetter", "attrgetter"))  # they take a key first
_NO_VALUE = re.compile(r"(?:\W|\\[nrt]){0,3}")  # such as a separator
_ROUND_NUMBER = re.compile(r"\d5?0*|\d\d|\de\d*|1024|3600|86400")
_PIN_LENGTH = 4  # digits
_BRACKETS = {")": "(", "]": "[", "}": "{"}
_KEYWORDS = frozenset((*keyword.kwlist, *keyword.softkwlist, "type"))
_TRIPLE_QUOTE = re.compile(r"""("{3}|'{3})""")
_LONE_WORD = re.compile(r"\s*[\w+/-]+={0,2}")  # a line of a key or of a list of passwords


def split_lines(source: str) -> list[str]:
    """Return the lines as Python numbers them. `str.splitlines` would also split at a form feed."""
    return source.removesuffix("\n").split("\n") if source else []


def mask_source(source: str, secrets: Sequence[str] = (), shipped: str = "") -> list[str]:
    """Return a module's masked lines. Its line ending must be LF. `secrets` are masked even as keys."""
    return split_lines(_Masker(shipped, secrets).mask_code(source))


def mask_fragment(lines: Sequence[str], shipped: str = "") -> list[str]:
    """Mask lines that were cut from a module, perhaps inside a string."""
    text = "\n".join(lines)
    masker = _Masker(shipped)
    readings = [masker.mask_code(text).split("\n")]
    if quote := _guess_open_quote(text):
        readings.append(masker.mask_code(quote + text)[3:].split("\n"))
    masked_lines = []
    for line, *versions in zip(lines, *readings, strict=True):
        masked = min(versions, key=lambda version: len(re.findall(r"\w", version)))
        is_lone_word = _LONE_WORD.fullmatch(line) and line.strip() not in _KEYWORDS
        masked_lines.append(_mask_line(line) if is_lone_word else masked)
    return masked_lines


def _guess_open_quote(fragment: str) -> str:
    """Return the quote of the string inside which a fragment may begin, or ""."""
    start, *rest = _TRIPLE_QUOTE.split(fragment, maxsplit=1)
    quote, after = rest or ('"""', "")
    ends_line = bool(rest) and not after.partition("\n")[0].strip(",)")
    is_closing = ends_line and not start.rstrip().endswith(("=", "(", ",", ":"))
    return quote if is_closing or list(_find_prose(list(_TOKEN.finditer(start)))) else ""


def mask_diff(diff: str) -> str:
    """Mask the added lines of a unified diff from a shipped file. The others are that file's own."""
    lines = diff.split("\n")
    shipped = "\n".join(line[1:] for line in lines if line.startswith((" ", "-")))
    new_side = [index for index, line in enumerate(lines) if not line.startswith(("-", "+++ b/", "…"))]
    for _is_header, group in groupby(new_side, lambda index: lines[index].startswith("@@")):
        hunk = list(group)
        for index, masked in zip(hunk, mask_fragment([lines[index][1:] for index in hunk], shipped), strict=True):
            if lines[index].startswith("+"):
                lines[index] = f"+{masked}"
    return "\n".join(lines)


class _Masker:
    def __init__(self, shipped: str, secrets: Sequence[str] = ()) -> None:
        self._secrets = secrets
        texts = (token["remark"] or token["content"] or token["number"] or "" for token in _TOKEN.finditer(shipped))
        self._shipped = {line.strip() for text in texts for line in text.split("\n")}

    def mask_code(self, code: str) -> str:
        tokens = list(_TOKEN.finditer(code))
        keys = {token for token in _find_keys(tokens) if mask(token["content"], self._secrets) == token["content"]}
        pieces = []
        position = 0
        for token in tokens:
            pieces += [code[position : token.start()], token[0] if token in keys else self._mask_token(token)]
            position = token.end()
        lines = ("".join(pieces) + code[position:]).split("\n")
        for number in {code.count("\n", 0, position) for position in _find_prose(tokens)}:
            lines[number] = _mask_line(lines[number])
        return "\n".join(lines)

    def _mask_token(self, token: re.Match[str]) -> str:
        if token["comment"]:
            return "#" + self._mask_text(token["remark"])
        if token["quote"]:
            is_template = bool({"f", "t"} & set(token["prefix"].lower()))
            lines = [self._mask_text(line, is_template=is_template) for line in token["content"].split("\n")]
            return token["prefix"] + token["quote"] + "\n".join(lines) + token["end"]
        if token["number"] and token["number"] not in self._shipped and _may_be_pin(token):
            return MASK
        return token[0]

    def _mask_text(self, text: str, *, is_template: bool = False) -> str:
        """Mask one line of a string or a comment. The fields of an f-string are code."""
        if text.strip() in self._shipped:
            return text
        pieces = []
        position = 0
        for field in _FIELD.finditer(text) if is_template else ():
            if field["code"]:
                pieces += [_mask_line(text[position : field.start()]), "{", self.mask_code(field["code"]), "}"]
                position = field.end()
        return "".join(pieces) + _mask_line(text[position:])


def _mask_line(text: str) -> str:
    """Mask a text, and keep the spaces around it and the backslash that continues it."""
    value = text.removesuffix("\\").strip()
    return text if _NO_VALUE.fullmatch(value) else text.replace(value, MASK, 1)


def _may_be_pin(token: re.Match[str]) -> bool:
    """Return whether a number is long, or has three digits and follows a name such as `cvv`."""
    digits = token["number"].replace("_", "")
    line = token.string[max(0, token.start() - 80) : token.start()].rpartition("\n")[2]
    is_named = any(map(is_secret_field, re.findall(r"\w+", line)[-1:]))
    return not _ROUND_NUMBER.fullmatch(digits) and (len(digits) >= _PIN_LENGTH or is_named)


def _find_keys(tokens: Sequence[re.Match[str]]) -> Iterator[re.Match[str]]:
    """Yield the strings of `row["key"]`, `{"key": …}` and `row.get("key")`."""
    tokens = [token for token in tokens if not token["comment"]]
    texts = ["", "", *(token[0] for token in tokens), ""]
    brackets: list[str] = []
    for index, token in enumerate(tokens):
        owner, before, text, after = texts[index : index + 4]
        if text in _BRACKETS.values():
            brackets.append(text)
        elif text in _BRACKETS:
            del brackets[-1:]
        elif token["quote"] and not token["triple"] and _KEY.fullmatch(token["content"]):
            is_container = owner in (")", "]") or (owner.isidentifier() and not keyword.iskeyword(owner))
            is_subscript = (before, after) == ("[", "]") and is_container and _share_line(tokens[index - 2], token)
            is_in_dictionary = before in ("{", ",", "") and after == ":" and brackets[-1:] == ["{"]
            is_looked_up = before == "(" and owner in _KEY_CALLS and after in (",", ")")
            if is_subscript or is_in_dictionary or is_looked_up:
                yield token


def _find_prose(tokens: Sequence[re.Match[str]]) -> Iterator[int]:
    """Yield the positions that are no Python, as where a quote is missing. A name there may be a string's word."""
    for token in tokens:
        if token["quote"] and not token["triple"] and not token["end"]:
            yield token.start()
    for first, second in pairwise(tokens):
        has_name = first["name"] or second["name"]
        if has_name and _is_operand(first) and _is_operand(second) and _share_line(first, second):
            yield second.start()


def _is_operand(token: re.Match[str]) -> bool:
    return bool(token["name"] or token["number"] or token["quote"]) and token[0] not in _KEYWORDS


def _share_line(first: re.Match[str], second: re.Match[str]) -> bool:
    return "\n" not in first.string[first.end() : second.start()]
