"""Find credentials in text: known values however they are escaped, and values that their name gives away.

It runs on Python 3.9, which has no possessive quantifiers: a repetition that may be retried is bounded instead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from html.entities import codepoint2name

MASK = "***"
SHORTEST = 4  # characters; masking a shorter value would garble other text
DISTINCTIVE = 8  # characters; a shorter secret is masked only as a whole word
# The words for a secret, in English and Spanish. They also give it away in a sentence. `enclave` and `clavel` do not.
SECRET_WORD = r"pass?word|passw|secret|creden[ct]ial|contrase|(?<!en)(?<!auto)clave(?!l)|llave(?!r)"  # noqa: S105
_SECRET_NAME = re.compile(
    rf"{SECRET_WORD}|pass(?:phrase|code)|token|authorization|cookie|session|signature|csrf|xsrf|jwt|bearer|apikey"
    r"|(?<![a-z])(?:pass|pwd?|pswd?|keys?|auth|sig|sid|pin|otp|dsn|cvv|cvc|salt)(?![a-z])"
    r"|pswd|(?<!by)(?<!com)(?<!sur)pass$|(?<![a-z])(?<!en_)contra$"  # `dbpass`, but not `contra_entrega`
)
_NAME_HINT = re.compile(re.sub(r"\(\?<?![^)]+\)|\$", "", _SECRET_NAME.pattern))  # any such name, in a whole text
_SEPARATOR_HINT = re.compile(r"""[:=,>%'"]|--""")
# Names that `is_secret` accepts, but whose values help to diagnose an error and open nothing.
_HARMLESS_NAME = re.compile(
    r"(?:routing|primary|foreign|cache|sort|partition|idempotency|public)[_-]?keys?$|(?:max|total|num)[_-]?tokens$"
    r"|[_-](?:error|exception|warning|file|path|dir|type|count|length|timeout|ttl|enabled|required)$"
    r"|(?:clave|llave)s?[_-]?(?:primaria|for[aá]nea)s?$"
)
# Names whose value is a secret even if it is a plain word, and those whose value fills the rest of the line.
_PASSWORD_NAME = re.compile(
    r"(?:pass(?:word|wd|phrase|code)|pasword|pswd|secret|api[_-]?key|contrase[ñn]a|(?<![a-z])(?:pwd|pin|otp|cvv|cvc))$"
)
_LINE_NAME = re.compile(r"(?:proxy-|http_)?authorization|(?:set-|http_)?cookie|pass(?:word|wd|phrase)|contraseña")
JWT = re.compile(r"(?<![\w-])eyJ[\w-]{6,}\.[\w-]{6,}\.[\w-]*")
_BEARER = re.compile(r"(?<=Bearer )(?![a-z]{1,14}(?![\w~+/=-]|\.\w))[\w.~+/=-]{8,}")  # not `Bearer authentication`
_PREFIXED_KEY = re.compile(  # OpenAI and Anthropic, Stripe, GitHub, GitLab, Slack, Google and AWS
    r"(?:sk-|[sr]k_(?:live|test)_|whsec_|gh[pousr]_|github_pat_|glpat-|xox[abprs]-|AIza)"
    r"(?=[\w-]{0,40}[A-Z0-9])[\w-]{16,}|A[KS]IA[A-Z0-9]{16}"
)
_WORD_START = re.compile(r"(?<![A-Za-z0-9])|(?<=%[0-9A-Fa-f]{2})|(?<=\\[nrt])")
# Not `?to=a@b` or `[user@]host`. A double quote ends the URL, unless it is in a password.
_LOGIN = re.compile(r'://(?![^/\s?:@]*(?::\d+)?\?\w+=)([\w.%+-]*:(?!\d+\\*")[^/\s]*|[^/\s"]*)@(?!\])')
# `://user:head/tail@server`, up to the last `@` before a further URL.
_SLASHED_LOGIN = re.compile(
    r"""://(?P<login>(?P<user>[^/\s:"\[]{0,128}):(?P<head>[^/\s"]{0,256})(?!(?<=:)//)/(?P<tail>(?:(?!://)[^\s"]){0,256}))"""
    r"@(?P<server>[\w.-]{1,255}|\[[\da-fA-F:]{2,45}\])(?P<port>:\d)?"
)
_LONG_PART = re.compile(r"[^\s;=]{16,}")  # one cookie of a Cookie header, or the token after `Bearer`
_ALPHANUMERIC = re.compile(r"[A-Za-z0-9]+")
_SHORT_ESCAPES = {"\n": "n", "\r": "r", "\t": "t"}

_QUOTE = r"""(?:\\{0,15}(?:['"]|&quot;|&#(?:3[49]|x2[27]);)|%2[27])"""  # also inside a string, a page or a URL
_SPACE = r"(?:\s|%20|\\{1,8}[nrt]){0,40}"
_ESCAPE = r"\\{1,8}(?=u00[c-f]|x[89a-f])|%(?=[89A-F])"  # starts a letter such as the `ñ` of a name
_FIELD = re.compile(
    rf"(?:(?<![\w-])|(?<=\\[nrt]))(?!(?<=\\)[nrt])(?P<name>(?:[\w-]|{_ESCAPE}){{1,80}})(?![\w-])(?:"
    rf"\]?{_QUOTE}\]?{_SPACE}(?::|=>|=(?!=)|%3A\+?"  # 'name': value
    rf"|(?P<pair>,)(?P<labelled> ?{_QUOTE}value{_QUOTE}:)?){_SPACE}"  # 'name', value or 'name', 'value': value
    r"|\]?(?P<assignment>=(?![=>])|%3D| {1,40}=(?!=)>? {0,40})"  # name=value
    r"|(?P<colon>:(?!//|:) {0,40})"  # name: value
    r"|(?P<element>>)"  # <name>value
    r"|(?P<space> )"  # --name value or name 'value'
    r")"
)
_STRING = re.compile(rf"[bru]?({_QUOTE})")
_LAST_QUOTE = re.compile(rf"{_QUOTE}\Z")
_GROUP = re.compile(r"[(\[{]|[A-Za-z_][\w.]{0,80}\(")  # a collection, or a call such as `SecretStr('…')`
_GROUP_PART = re.compile(rf"([(\[{{])|([)\]}}])|(?<![^\Wbru]){_QUOTE}")
_PAIR_START = re.compile(rf"(?:\(|(?:\[|\],){_SPACE}\[){_SPACE}b?{_QUOTE}\Z")
_ENCLOSING_QUOTE = rf"{_QUOTE}[,;:)\]}}]{{0,8}}(?:\s|\Z)"
_END_OF_ITEM = re.compile(r"[\s,)\]}]|%2C|%7D|\Z")
_END_OF_WORD = re.compile(
    rf"[,;)\]}}]{{0,4}}(?:\s|\Z)|\\{{1,8}}[nr]|(?:&amp;|[&;,])[\w.\[\]%-]{{1,64}}=|{_ENCLOSING_QUOTE}"
)
_END_OF_LINE = re.compile(r"[\r\n]|\\{1,8}[nr]|, [\w-]{1,64}: |\Z")
_END_OF_ELEMENT = re.compile(r"</|\Z")
_SCHEME = re.compile(r"(?i:basic|bearer|token|digest|negotiate|apikey|aws4-hmac-sha256) (?![a-z]{1,14} )")
_PROSE = re.compile(r"[^\W\d_]{1,20}[,;]? \S|[«$]")  # a word and more, or a quotation in one of the suite's messages
# A word that may be a key: it mixes letters and digits or is long, and is neither a path nor a URL.
_OPAQUE = re.compile(r"(?![/.~]|\w{1,20}://)(?:(?=\S{0,40}\d)(?=\S{0,40}[A-Za-z])\S{6}|[^\s.]{20})")
_STORE_KEY = re.compile(r"key=[a-z_.-]{1,40}(?::|\s|\Z)")  # `key=orders:17` or `key=platform` names an entry
_FILE_NAME = re.compile(r"\.[a-z][a-z0-9]{1,3}\Z|\.(?:JPE?G|PNG|PDF|CSV|parquet)\Z")
_RANDOM_PART = re.compile(r"[A-Za-z]\d|\d[A-Za-z]|[A-Za-z]{16}|\d{16}|-----BEGIN")
_LONGEST_LOOKUP_KEY = 256  # characters
# The first word of an explanation, as in `Invalid password: too short`. A passphrase may start with any other.
_EXPLANATION = re.compile(
    r"(?i:too|not?|must|should|cannot|can't|could|does|is|was|has|the|this|that|it|an?|at|failed|missing|invalid|wrong"
    r"|incorrect|expired|denied|required|expected|unknown|unable|minimum|maximum|el|la|los|las|una?|es|est[aeá]|debe"
    r"|demasiado|muy|falta|falló|se) \w"
)
# What failed, as in `Could not reset password: …`. Its cause follows the colon.
_FAILED_ACTION = re.compile(
    r"(?i:(?:not|n't|(?:failed|unable) to|error al|pudo|puede) (?!use |usar )\w+|(?:error|failed) (?!using )\w+ing)"
    r" (?:(?:the|your|user|la|su) )?\Z"
)
_CAUSE = re.compile(r"[^\W\d_]{1,20} (?!(?:for|of|on|to|in|at|is|was|para|de|en|es) )[^\W\d_]")  # not `one for ana`
_MYSQL_FLAG = re.compile(r"(?<=using password: )(?:YES|NO)\b")
_NAMES_LABEL = re.compile(rf"(?i:fields|columns|missing|required|campos|faltan):? \({_QUOTE}\Z")
_LISTED_NAME = re.compile(rf"{_QUOTE}[a-z_]{{1,40}}{_QUOTE}")
# A form's errors, which Django and its REST framework list under the name of the field.
_FORM_ERROR = (
    rf"(?:ErrorDetail\(string=)?{_QUOTE}(?=[^.]{{0,200}}\b(?i:field|password|value|campo|contraseña|valor)s?\b)"
    rf"[A-Z]\w{{0,20}}(?: [\w,.-]{{1,30}}){{2,30}}\.{_QUOTE}(?:, code={_QUOTE}\w{{1,40}}{_QUOTE}\))?"
)
_FORM_ERRORS = re.compile(rf"\[{_SPACE}{_FORM_ERROR}(?:,{_SPACE}{_FORM_ERROR}){{0,9}}{_SPACE}\]")
_NO_VALUE = re.compile(  # nothing, a constant, a mask or a placeholder
    r"(?:Bearer(?: header| token| )?|Basic ?)?(?:None|null|[Tt]rue|[Ff]alse|\*{3,40}|…|\.\.\.|\[\]|\{\}|\(\)"
    r"|\$\{\w{1,80}\}|\$[A-Z]{1,40}_[A-Z_]{1,40}|\{[a-z_]{1,40}\}|<[a-zA-Z_ ]{1,40}>)?[.,;:»”`]{0,2}"
)


def is_secret(name: str) -> bool:
    """Return whether the name of a variable, header, field or parameter suggests a credential."""
    return bool(_SECRET_NAME.search(_to_snake_case(name)))


@lru_cache(maxsize=4_096)
def is_secret_field(name: str) -> bool:
    """Return whether to mask the value of a field. Unlike `is_secret`, it rejects `routing_key` and `KeyError`."""
    return is_secret(name) and not _HARMLESS_NAME.search(_to_snake_case(name))


def is_lookup_key(name: str, value: str) -> bool:
    """Return whether a field called just `key` names a file or an entry, such as `a/cat.jpg` or `orders:17`."""
    if name.lower() != "key" or len(value) > _LONGEST_LOOKUP_KEY:
        return False
    return bool(_FILE_NAME.search(value)) or not _RANDOM_PART.search(value)


def _to_snake_case(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower()


def list_parts(values: Iterable[str]) -> list[str]:
    """Return the secrets that are long enough to mask, and those of their parts that may be quoted alone."""
    return [part for value in values for part in (value, *_LONG_PART.findall(value)) if len(part) >= SHORTEST]


def find_tokens(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans of JSON Web Tokens, bearer tokens and keys with a well-known prefix."""
    for start, pattern in (("eyJ", JWT), ("Bearer ", _BEARER)):
        if start in text:
            yield from (match.span() for match in pattern.finditer(text))
    yield from (key.span() for key in _PREFIXED_KEY.finditer(text) if _WORD_START.match(text, key.start()))


def find_logins(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans of the `user:password` of URLs."""
    if "@" in text:
        yield from (match.span(1) for match in _LOGIN.finditer(text))
        yield from find_slashed_logins(text)


def find_slashed_logins(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans of the `user:password` of URLs whose password has an unescaped `/`.

    If what precedes the `/` is a valid server, the `@` may belong to a path, as in `http://web:8080/ana@example.org`.
    That is the reading for a web address, unless a port follows the `@`.
    """
    for url in _SLASHED_LOGIN.finditer(text) if "@" in text else ():
        _login, at, address = f"{url['user']}:{url['head']}".rpartition("@")
        if re.fullmatch(r"[\w.-]+(?::\d{1,5})?", address):
            is_web = text[max(0, url.start() - 5) : url.start()].lower().endswith(("http", "https", "ws", "wss"))
            is_host = not at and ("." in url["user"] or url["user"] == "localhost")
            if is_host or (is_web and not url["port"]) or re.search(r"\?\w+=|[',]", url["tail"]):
                continue
        yield url.span("login")


def find_named_values(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans of the values that follow a credential's name, in time linear in the length of the text.

    It reads `'name': value`, `('name', value)`, `name=value`, `name: value`, `--name value` and `<name>value</name>`,
    also when they are quoted inside another string. A value that was cut short reaches to the end of the text.
    """
    if not (_SEPARATOR_HINT.search(text) and _NAME_HINT.search(text.lower())):  # most texts end here
        return
    reader = _ValueReader(text)
    for field in _FIELD.finditer(text):
        if not is_secret_field(field["name"]) or _STORE_KEY.match(text, field.start()):
            continue
        if not (span := reader.read(field)) or _NO_VALUE.fullmatch(text, *span) or _FORM_ERRORS.fullmatch(text, *span):
            continue
        if not is_lookup_key(field["name"], text[span[0] : min(span[1], span[0] + _LONGEST_LOOKUP_KEY + 1)]):
            yield span


class _ValueReader:
    """Finds where the values of a text's fields end. Fields are read from left to right, also inside other values."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._searches: dict[re.Pattern[str], tuple[int, int]] = {}  # where the last one began, and what it found
        self._group_end = 0

    def read(self, field: re.Match[str]) -> tuple[int, int] | None:
        """Return the span of a field's value, or None if the name is only a word in a sentence or a list."""
        text = self._text
        start = field.end()
        before = text[max(0, field.start() - 100) : field.start()]
        if field["element"]:
            end = self._find(_END_OF_ELEMENT, start)
            return (start, end) if before.endswith(("<", ":")) and text.startswith("</", end) else None
        string = _STRING.match(text, start)
        if field["space"] and not field["name"].startswith("--"):  # as in `wrong password 'one'`
            return self._read_string(string) if string and _PASSWORD_NAME.search(field["name"].lower()) else None
        if field["pair"] and not field["labelled"] and not self._is_pair(before, start):  # an argument list, or names
            return self._read_string(string) if string and field["name"].startswith("--") else None
        if field["colon"] or field["space"]:
            return self._read_unquoted_field(field, before, string)
        if string:
            return self._read_string(string)
        terminator = (_get_enclosing_end(before) or _END_OF_WORD) if field["assignment"] else _END_OF_ITEM
        return start, self._find(terminator, self._skip_group(start))

    def _is_pair(self, before: str, start: int) -> bool:
        """Return whether two items are a name and its value, unlike those of `missing fields: ('token', 'email')`."""
        if not _PAIR_START.search(before):
            return False
        return not (_LISTED_NAME.match(self._text, start) and _NAMES_LABEL.search(before))

    def _is_explanation(self, name: str, before: str, start: int) -> bool:
        """Return whether the text after `name:` continues a sentence."""
        text = self._text
        if before.endswith((": ", ".", "/")):  # as in `line 3: password: unknown key`
            return bool(_PROSE.match(text, start))
        if not _PASSWORD_NAME.search(name):  # a header's value does not start with a plain word
            return bool(_EXPLANATION.match(text, start))
        if _EXPLANATION.match(text, start):
            return before.endswith(" ") and before[-2:-1].islower()  # after a word, but not a log level
        return bool(_CAUSE.match(text, start) and _FAILED_ACTION.search(before))

    def _read_unquoted_field(
        self, field: re.Match[str], before: str, string: re.Match[str] | None
    ) -> tuple[int, int] | None:
        """Read `name: value` or `--name value`. Sentences have these forms too, so most values must look secret."""
        text = self._text
        start = field.end()
        name = _to_snake_case(field["name"])
        if string:
            is_lookup = name in ("key", "keys", "clave", "llave") and not _OPAQUE.match(text, string.end())
            return None if is_lookup else self._read_string(string)
        if _MYSQL_FLAG.match(text, start):
            return None
        if _SCHEME.match(text, start) or (_LINE_NAME.fullmatch(name) and not self._is_explanation(name, before, start)):
            return start, self._find(_get_enclosing_end(before) or _END_OF_LINE, start)
        end = self._find(_END_OF_WORD, start)
        is_password = _PASSWORD_NAME.search(name) and "." not in before[-1:] and not _PROSE.match(text, start)
        return (start, end) if is_password or _OPAQUE.match(text, start, end) else None

    def _read_string(self, opening: re.Match[str]) -> tuple[int, int]:
        return opening.end(), self._find(_compile_closing_quote(opening[1]), opening.end())

    def _skip_group(self, start: int) -> int:
        """Return the end of the brackets that open at `start`; `start` itself if there are none to read."""
        if start < self._group_end or not _GROUP.match(self._text, start):
            return start
        depth = 0
        position = start
        while part := _GROUP_PART.search(self._text, position):
            position = part.end()
            if part[1] or part[2]:
                depth += 1 if part[1] else -1
            else:
                position = self._find(_compile_closing_quote(part[0]), position) + len(part[0])
            if not depth:
                break
        self._group_end = len(self._text) if depth else position
        return self._group_end

    def _find(self, pattern: re.Pattern[str], start: int) -> int:
        """Return where a pattern next matches. Values that share one end search for it once."""
        origin, end = self._searches.get(pattern, (0, -1))
        if not origin <= start <= end:
            match = pattern.search(self._text, start)
            end = match.start() if match else len(self._text)
            self._searches[pattern] = start, end
        return end


def _get_enclosing_end(before: str) -> re.Pattern[str] | None:
    """Return the end of a string that holds just one field, such as `'PASSWORD=two words'`."""
    quote = _LAST_QUOTE.search(before)
    return _compile_closing_quote(quote[0]) if quote else None


@lru_cache(maxsize=256)
def _compile_closing_quote(opening: str) -> re.Pattern[str]:
    """Return a pattern for the same quote with the same escaping, except in `it's` and in a shell's `'"'"'`."""
    return re.compile(rf"""(?<!\\)(?<!%5C)(?<!'"'")(?!(?<='")'"'|'"'"'){re.escape(opening)}(?!\w)""")


def find_anchor(secret: str) -> str:
    """Return a secret's longest part that no escaping changes."""
    return max(_ALPHANUMERIC.findall(secret), key=len, default="")


def find_secrets(text: str, secrets: Iterable[tuple[str, str]]) -> Iterator[tuple[int, int]]:
    """Yield the spans of these secrets, each given with its anchor, under any escaping."""
    for secret, anchor in secrets:
        if anchor in text:
            yield from (match.span() for match in _compile_spellings(secret).finditer(text))


def replace_spans(text: str, spans: list[tuple[int, int]], end: int | None = None) -> str:
    """Replace the spans, which may overlap. An unchanged text is returned itself, so a Message keeps its source."""
    end = len(text) if end is None else min(end, len(text))
    pieces: list[str] = []
    position = 0
    for start, stop in sorted(spans):
        if start >= end:
            break
        if start >= position:
            pieces += [text[position:start], MASK]
        position = max(position, stop)
    result = "".join(pieces) + text[position:end]
    return text if result == text else result


@lru_cache(maxsize=4_096)
def _compile_spellings(secret: str) -> re.Pattern[str]:
    """Return a pattern for a secret in which any character may be escaped in any way."""
    pattern = "".join(char if _ALPHANUMERIC.match(char) else _spell_character(char) for char in secret)
    if len(secret) < DISTINCTIVE:  # but `%20word` and `\nword` start a word too
        pattern = rf"(?:(?<![A-Za-z0-9])|(?<=%[0-9A-Fa-f]{{2}})|(?<=\\[nrt])){pattern}(?![A-Za-z0-9])"
    return re.compile(pattern)


def _spell_character(char: str) -> str:
    code = ord(char)
    utf8 = char.encode(errors="surrogatepass")
    utf16 = char.encode("utf-16-be", errors="surrogatepass").hex()
    escapes = [
        "".join(f"%(?:25)?{byte:02x}" for byte in utf8),  # in a URL, or in a URL within a URL
        "".join(rf"\\{{1,4}}x{byte:02x}" for byte in utf8),  # the repr of bytes
        "".join(rf"\\{{1,4}}u{utf16[index : index + 4]}" for index in range(0, len(utf16), 4)),  # JSON
        rf"&#0*{code};|&#x0*{code:x};",  # HTML
    ]
    if code in codepoint2name:
        escapes.append(f"&{codepoint2name[code]};")
    if char in _SHORT_ESCAPES:
        escapes.append(rf"\\{{1,4}}{_SHORT_ESCAPES[char]}")
    escapes += {" ": [r"\+|%2b"], "'": ["'\"'\"'", r"'\\''", "''", "&apos;"]}.get(char, [])  # a form; a shell and SQL
    backslashes = r"\\{1,8}" if char == "\\" else rf"\\{{0,7}}{re.escape(char)}"
    return f"(?:(?i:{'|'.join(escapes)})|{backslashes})"
