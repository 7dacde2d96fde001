"""Mask the secrets in Python source, for a user's edits and for the excerpts of a proof.

Only literals and comments change, each in its own place, and every line keeps its number. Names and operators stay as
they were written.
"""

import ast
import re
import tokenize
import warnings
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from io import StringIO
from itertools import pairwise
from typing import NamedTuple

from celery_accounting.credentials import OPAQUE, UNKNOWN, find_command_secrets
from celery_accounting.masking import mask_mail_addresses, mask_message
from celery_accounting.secret_patterns import DISTINCTIVE, MASK, SECRET_WORD, is_lookup_key, is_secret_field
from comun.secrets import mask
from experimento.output.split_addresses import CONTEXT, mask_split_addresses

_LOOKUP_NAMES = ("key", "keys", "clave", "llave", "session")  # as often an entry or a connection as a credential
_LOOKUP_CALLS = ("get", "getenv", "pop", "env", "config", "itemgetter", "attrgetter")  # they take a name first
# Calls that take a credential by position: in any argument, or in any but the first.
_LOGIN_CALL = re.compile(
    r"\b(?:login|authenticate|autenticar|inicia\w*_sesion|sign|firmar|(?:en|de)crypt|(?:des)?cifrar"
    r"|(?:hash|check)pw|compare_digest|b64encode|Fernet|HMAC|(?:hmac|AES)\.new|\w*(?:Serializer|Signer|Bot))$"
)
_CONNECTING_CALL = re.compile(
    r"\b(?:jwt\.(?:en|de)code|connect|conectar|simple_bind_s|Client|Redis|SMTP|FTP(?:_TLS)?)$"
)
_SMALLEST_SECRET_NUMBER = 100  # a card's code has three digits

_QUOTED = re.compile(r"""(\s*(?:[A-Za-z]{0,2}["']+)?)(.*?)(["']{0,3}(?: {0,8}\\)?)""")
_WORD = re.compile(r"""[^\s"'`,;()\[\]{}<>]+""")
_RANDOM_WORD = re.compile(
    r"(?=[A-Za-z+]{0,80}\d)(?=[\d+]{0,80}[A-Za-z])[A-Za-z\d+]{16,}|[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}"
)
_PASSWORD_LIKE = re.compile(r"(?=.{0,40}\d)(?=.{0,40}[^\W\d_])[^/%*]{7,}")  # `hunter2`, but not `sha256`
_REST_AFTER_SECRET_WORD = re.compile(rf"((?:{SECRET_WORD})\w*)\W.+", re.IGNORECASE)
_TOKEN = re.compile(  # of a line that may be cut anywhere, so a string may lack its closing quote
    r"""(?P<comment>#.*)|(?P<string>(?:(?<!\w)(?i:[rbfu]{0,2})|(?="))"""  # the quote of "it's" opens none
    r"""(?P<quote>"{3}|'{3}|["'])(?:\\.|[^\\])*?(?:(?P=quote)|\\?$))"""
    r"|(?P<name>[\w.]+)|(?P<opening>[(\[{])|(?P<closing>[)\]}])"
)
_BEFORE_LOOKUP = re.compile(rf"(?:[\w)\]]\[|\b(?:{'|'.join(_LOOKUP_CALLS)})\()\Z")
_FIELD_NAME = re.compile(r"[\w-]{1,80}")


class _Literal(NamedTuple):
    node: ast.expr
    secret_name: str  # of the credential that the code around it says it is; empty if there is none


class _Span(NamedTuple):
    """The part of one line that a literal takes, in bytes of UTF-8."""

    start: int
    end: int
    is_secret: bool


@dataclass(frozen=True, slots=True)
class _KnownSecrets:
    """Values that are masked in any literal or comment."""

    anywhere: Sequence[str] = ()  # those of the environment, even within a word
    words: frozenset[str] = frozenset()  # those that another line of the module calls a credential


def split_lines(source: str) -> list[str]:
    """Return the lines as Python numbers them. `str.splitlines` would also split at a form feed."""
    return source.removesuffix("\n").split("\n") if source else []


def mask_source(source: str, secrets: Sequence[str] = ()) -> list[str]:
    """Return a module's lines with the secrets of its literals and comments masked. Its line ending must be LF."""
    lines = split_lines(source)
    try:
        with warnings.catch_warnings(action="ignore"):  # such as the module's invalid escapes
            tree = ast.parse(source)
        literals = _include_secret_variables(tree, _find_literals(tree))
        tokens = list(tokenize.generate_tokens(StringIO(source).readline))
    except (SyntaxError, ValueError, RecursionError, MemoryError, tokenize.TokenError):
        return mask_fragment(lines, secrets)

    known = _KnownSecrets(secrets, frozenset(_list_secret_values(literals)))
    for token in tokens:
        if token.type == tokenize.COMMENT:
            number, column = token.start
            lines[number - 1] = lines[number - 1][:column] + _mask_comment(token.string, known)
    return _mask_literals(lines, literals, known)


def mask_fragment(lines: Iterable[str], secrets: Sequence[str] = ()) -> list[str]:
    """Mask lines that do not parse, such as those of a diff.

    A line that names a credential loses all its strings except the names that it looks up. So do the lines that
    continue it, as in a call of `login` with one argument on each line.
    """
    known = _KnownSecrets(secrets)
    masked_lines = []
    open_brackets = 0  # since a line that names a credential
    for line in lines:
        tokens = list(_TOKEN.finditer(line))
        is_secret = open_brackets > 0 or any(map(_introduces_secret, tokens))
        if is_secret:
            opened = sum(bool(token["opening"]) - bool(token["closing"]) for token in tokens)
            open_brackets = max(0, open_brackets + opened)
        masked_lines.append(_mask_tokens(line, known, is_secret=is_secret))
    return masked_lines


def mask_diff(diff: str) -> str:
    """Mask a unified diff that was made from unmasked source."""
    lines = diff.split("\n")
    masked_lines = mask_fragment(line[1:] for line in lines)
    return "\n".join(line[:1] + masked for line, masked in zip(lines, masked_lines, strict=True))


# What the syntax says about each literal.


def _find_literals(node: ast.AST, secret_name: str = "") -> Iterator[_Literal]:
    """Yield each string or integer under a node."""
    if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and type(node.value) in (str, bytes, int)):
        yield _Literal(node, secret_name)
        return
    if isinstance(node, ast.Lambda):  # `key=lambda row: …` is code
        secret_name = ""
    secret_names = _name_secret_children(node)
    for child in ast.iter_child_nodes(node):
        inherited_name = "" if _is_lookup_name(node, child) else secret_names.get(child, secret_name)
        yield from _find_literals(child, inherited_name)


def _include_secret_variables(tree: ast.AST, literals: Iterable[_Literal]) -> list[_Literal]:
    """Count a string as secret if its variable is used as a credential, as in `p = "…"` and then `login(user, p)`."""
    nodes = list(ast.walk(tree))
    secret_names = {
        child.id: name
        for node in nodes
        for child, name in _name_secret_children(node).items()
        if isinstance(child, ast.Name) and name not in _LOOKUP_NAMES
    }
    names_by_value = {
        node.value: secret_names.get(_get_name(node.targets[0]), "")
        for node in nodes
        if isinstance(node, ast.Assign) and isinstance(getattr(node.value, "value", None), str | bytes)
    }
    return [_Literal(node, name or names_by_value.get(node, "")) for node, name in literals]


def _name_secret_children(node: ast.AST) -> dict[ast.AST | None, str]:
    """Return the children that hold a credential, each with the name that says so."""
    names = {value: _get_name(label) for label, value in _list_labelled_values(node)}
    secret_names = {value: name for value, name in names.items() if is_secret_field(name)}
    if isinstance(node, ast.Call):
        secret_names |= dict.fromkeys(_list_secret_arguments(node), "password")
    elif isinstance(node, ast.List | ast.Tuple):  # may be a command, such as `["mysql", "-p…"]`
        words = [str(item.value) if isinstance(item, ast.Constant) else UNKNOWN for item in node.elts]
        secret_names |= {node.elts[secret.position]: "password" for secret in find_command_secrets(words)}
    return secret_names


def _list_labelled_values(node: ast.AST) -> Iterable[tuple[ast.AST | None, ast.AST | None]]:
    """Return the children of a node that something names, each after its label."""
    pairs: Iterable[tuple[ast.AST | None, ast.AST | None]] = ()
    match node:
        case ast.Assign(targets, value):
            names = [name for target in targets for name in getattr(target, "elts", [target])]
            pairs = [(name, value) for name in names if is_secret_field(_get_name(name))]
        case ast.AnnAssign() | ast.AugAssign() | ast.NamedExpr():
            pairs = [(node.target, node.value)]
        case ast.keyword():
            pairs = [(node, node.value)]
        case ast.Dict(keys, values):
            pairs = zip(keys, values, strict=True)
        case ast.Compare(left, _, [right]):
            pairs = [(left, right), (right, left)]
        case ast.arguments():
            pairs = [
                *zip(reversed(node.posonlyargs + node.args), reversed(node.defaults), strict=False),
                *zip(node.kwonlyargs, node.kw_defaults, strict=True),
            ]
        case ast.FunctionDef(body=[*_, ast.Return(ast.Constant(str())) as last]) if len(node.body) <= 2:
            pairs = [(node, last)]  # a function that only returns its password
        case ast.Match(subject, cases):
            pairs = [(subject, branch) for branch in cases if isinstance(branch.pattern, ast.MatchValue)]
        case ast.Call(ast.Attribute(subject, "startswith" | "endswith"), [argument]):
            pairs = [(subject, argument)]
        case ast.Call(_, arguments, keywords):
            pairs = _pair_neighbours([*arguments, *(keyword for keyword in keywords if keyword.arg == "default")])
        case ast.Tuple([_, _] as items):
            pairs = _pair_neighbours(items)
    return pairs


def _pair_neighbours(items: Sequence[ast.AST]) -> list[tuple[ast.AST, ast.AST]]:
    """Label each item by the one before it, as in `getenv("TOKEN", "…")`, but not in `cache.set(key, "Disponible")`."""
    return [
        (label, value)
        for label, value in pairwise(items)
        if isinstance(label, ast.Constant) or _get_name(label) not in _LOOKUP_NAMES
    ]


def _list_secret_arguments(call: ast.Call) -> list[ast.expr]:
    """Return the arguments that may be a credential because of the function that takes them."""
    name = _get_name(call.func)
    owner = _get_name(call.func.value) if isinstance(call.func, ast.Attribute) else ""
    if is_secret_field(name) or _LOGIN_CALL.search(f"{owner}.{name}"):
        return call.args
    if _CONNECTING_CALL.search(f"{owner}.{name}"):  # a number is a port
        return [argument for argument in call.args[1:] if not isinstance(getattr(argument, "value", None), int)]
    return []


def _get_name(node: ast.AST | None) -> str:
    match node:
        case ast.Name(name) | ast.Attribute(_, name) | ast.arg(name) | ast.keyword(str(name)) | ast.FunctionDef(name):
            return name
        case ast.Constant(str(name)) if _FIELD_NAME.fullmatch(name):
            return name
        case ast.Call(ast.Attribute(inner, "strip" | "lower" | "upper" | "encode" | "decode")):
            return _get_name(inner)
        case ast.Subscript(_, inner) | ast.Call(_, [inner, *_]) | ast.Call(inner, []):
            return _get_name(inner)
    return ""


def _is_lookup_name(parent: ast.AST, child: ast.AST) -> bool:
    """Return whether a child only says where a value is kept, as in `environ["TOKEN"]`."""
    if isinstance(parent, ast.Call):
        return _get_name(parent.func) in _LOOKUP_CALLS and child in parent.args[:1]
    if isinstance(parent, ast.match_case):  # only the pattern is compared with the subject
        return child is not parent.pattern
    return isinstance(parent, ast.Subscript) and child is parent.slice


def _is_secret(literal: _Literal) -> bool:
    """Return whether to mask a literal whole. The size of a token bucket and the template of a cache's key are code."""
    node, name = literal
    if isinstance(node, ast.Constant) and isinstance(node.value, int):
        return bool(name) and node.value >= _SMALLEST_SECRET_NUMBER and "tokens" not in name.lower()
    if isinstance(node, ast.JoinedStr) and name.endswith(_LOOKUP_NAMES):
        return not is_lookup_key("key", ast.unparse(node))
    return bool(name)


def _list_secret_values(literals: Iterable[_Literal]) -> Iterator[str]:
    """Yield the credentials that could not be taken for another word. `key = "answers"` gives none."""
    for node, name in literals:
        value = node.value if isinstance(node, ast.Constant) else None
        if name and isinstance(value, str) and len(value) >= DISTINCTIVE:
            is_entry = name in _LOOKUP_NAMES and is_lookup_key("key", value)
            if not is_entry:
                yield value


def _mask_literals(lines: Sequence[str], literals: Iterable[_Literal], known: _KnownSecrets) -> list[str]:
    encoded_lines = [line.encode(errors="replace") for line in lines]  # the syntax tree's columns count bytes
    spans_by_index: dict[int, list[_Span]] = defaultdict(list)
    for literal in literals:
        node = literal.node
        last_number = node.end_lineno or node.lineno
        for number in range(node.lineno, last_number + 1):
            start = node.col_offset if number == node.lineno else 0
            end = node.end_col_offset if number == last_number else None
            span = _Span(start, len(encoded_lines[number - 1]) if end is None else end, _is_secret(literal))
            spans_by_index[number - 1].append(span)

    whole = b"\n".join(encoded_lines)
    masked_lines = []
    line_start = 0
    for index, line in enumerate(encoded_lines):
        pieces = []
        position = 0
        for span in sorted(spans_by_index.get(index, ())):
            before = whole[max(0, line_start + span.start - CONTEXT) : line_start + span.start].decode(errors="ignore")
            after = whole[line_start + span.end : line_start + span.end + CONTEXT].decode(errors="ignore")
            text = line[span.start : span.end].decode()
            pieces.append(line[position : span.start].decode())
            pieces.append(_mask_literal(text, known, before, after, is_secret=span.is_secret))
            position = span.end
        masked_lines.append("".join(pieces) + line[position:].decode())
        line_start += len(line) + 1
    return masked_lines


# What a single line says, without the syntax around it.


def _introduces_secret(token: re.Match[str]) -> bool:
    """Return whether a token names a credential, or a call that takes one."""
    if token["string"]:
        name = token["string"].strip("\"'")
        return bool(_FIELD_NAME.fullmatch(name)) and is_secret_field(name)
    if not token["name"]:
        return False
    following = token.string[token.end() : token.end() + CONTEXT].lstrip()
    if following.startswith("(") and (_LOGIN_CALL.search(token["name"]) or _CONNECTING_CALL.search(token["name"])):
        return True
    name = token["name"].rpartition(".")[2]
    is_lookup = name in _LOOKUP_NAMES and (following.startswith((",", ")", "]")) or re.match("= ?lambda", following))
    return is_secret_field(name) and not is_lookup


def _mask_tokens(line: str, known: _KnownSecrets, *, is_secret: bool) -> str:
    def mask_token(token: re.Match[str]) -> str:
        if token["comment"]:
            return _mask_comment(token[0], known)
        if not token["string"]:
            return token[0]
        before = line[max(0, token.start() - CONTEXT) : token.start()]
        after = line[token.end() : token.end() + CONTEXT]
        is_dictionary_key = after.startswith(":") and before.rstrip()[-1:] in ("", "{", ",")
        is_address = before.endswith("(") and _CONNECTING_CALL.search(before[:-1])
        is_value = not (is_dictionary_key or is_address or _BEFORE_LOOKUP.search(before))
        return _mask_literal(token[0], known, before, after, is_secret=is_secret and is_value)

    return _TOKEN.sub(mask_token, line)


# What the text of a literal or a comment says by itself.


def _mask_literal(text: str, known: _KnownSecrets, before: str, after: str, *, is_secret: bool) -> str:
    """Mask one line of a literal, and keep its quotes."""
    parts = _QUOTED.fullmatch(text)
    if not parts or not parts[2]:
        return text
    opening, content, closing = parts.groups()
    masked = MASK if is_secret else _mask_text(content, known, before + opening, closing + after)
    return f"{opening}{masked}{closing}"


def _mask_comment(comment: str, known: _KnownSecrets) -> str:
    """Mask a comment, which may be a sentence such as "mi contraseña es …", or code that was commented out."""
    text = _REST_AFTER_SECRET_WORD.sub(rf"\1 {MASK}", _mask_text(comment, known))
    code = text.replace("#", "\0")  # so that no token is a comment
    if not any(map(_introduces_secret, _TOKEN.finditer(code))):
        return text
    return _mask_tokens(code, known, is_secret=True).replace("\0", "#")


def _mask_text(text: str, known: _KnownSecrets, before: str = "", after: str = "") -> str:
    if text in known.words:
        return MASK
    text = mask_message(mask(text, known.anywhere), ())
    text = mask_split_addresses(text, before, after)
    return _RANDOM_WORD.sub(MASK, _mask_words(mask_mail_addresses(text), known))


def _mask_words(text: str, known: _KnownSecrets) -> str:
    """Mask the words that are random, are a known secret, or may be the password in "el token es hunter2"."""
    follows_secret_name = False

    def mask_word(match: re.Match[str]) -> str:
        nonlocal follows_secret_name
        word = match[0]
        is_password = follows_secret_name and _PASSWORD_LIKE.fullmatch(word)
        name = word.rstrip(":.")
        follows_secret_name |= bool(_FIELD_NAME.fullmatch(name)) and is_secret_field(name)
        return MASK if is_password or word in known.words or OPAQUE.fullmatch(word) else word

    return _WORD.sub(mask_word, text)
