"""Decide what is a credential in a text, a command line or a variable. The agent and the suite share these rules."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from celery_accounting.address_tokens import find_address_tokens
from celery_accounting.secret_patterns import (
    DISTINCTIVE,
    JWT,
    find_logins,
    find_named_values,
    find_tokens,
    is_lookup_key,
    is_secret,
    is_secret_field,
)

UNKNOWN = "\0"  # stands in a word for what the shell will expand; no real argument has this character
OPAQUE = re.compile(r"(?=.*\d)(?=.*[a-z])(?=.*[A-Z])[\w+/=-]{24,}|[a-z]{2,4}[_-](?:live|test)?[_-]?\w{24,}")
_MAX_OPAQUE_LENGTH = 4_096  # characters
_PARAMETER = re.compile(r"""(?:[?&]|&amp;)([\w.\[\]-]{1,64})=([^&\s'"<>]+)""")
_NAMED = re.compile(r"""([\w-]{1,64})\\?["']?\s*[=:>]""")  # `password=…`, `"token": …`, `<secret>…`
_BOT_TOKEN = re.compile(r"(?<!:/)/bot(\d+(?::|%3[Aa])[\w-]+)")  # Telegram's, of any length; not `http://bot1:8000`
# What the name of a file seldom has: a query, a login, `id:token`, or a long word of letters and digits.
_UNLIKE_A_FILE = re.compile(r"[?=@#%]|\d:\w|(?=[A-Za-z\d]{8})[A-Za-z]{0,64}\d{1,64}[A-Za-z]")
_SHELL_VARIABLE = re.compile(r"PWD=/|XDG_|DESKTOP_")  # named like credentials, but folders and plain words

# What precedes a password in the arguments of each program. A space separates two arguments.
_PASSWORD_OPTIONS = {
    r"mysqladmin|mariadb-admin": r"-p(?! )|password ",
    r"mysql\w*|mariadb(?:-\w+)?|7za?": r"-p(?! )",  # in `mysql -p shop`, that is the database
    r"mongo\w*|sshpass|cqlsh|cypher-shell|rabbitmqadmin|login": r"-p ?",  # as in `docker login`
    r"supervisor(?:ctl|d)|(?i:psexec)|rdesktop|couchbase-cli": r"-p ?",
    r"plink|pscp|putty|nodetool": r"-pw ",
    r"(?i:schtasks|taskkill)": r"/[pP] ",
    r"(?:redis|valkey)-(?:cli|benchmark)": r"-a |(?i:auth|requirepass|masterauth) ",
    r"curl": r"(?:-[a-zA-Z]{0,8}?[uU] ?|--(?:proxy-)?user[ =])(?:(?=[^: ]+:\Z)|[^: ]*:)|-b ?(?=[^ ]+=)",
    r"https?|xh": r"-a ?[^: ]*:",
    r"etcdctl|lftp|smbclient|rpcclient|winexe": r"(?:-[uU] ?|--user[ =])[^:,% ]*[:,%]",
    r"sqlcmd|bcp|isql|mosquitto_(?:[ps]ub|rr)|zip|unzip|ipmitool": r"-P ?",
    r"openssl": r"-k ",
    r"snmp(?:get|set|walk)": r"-[cAX] ",
    r"sqlplus": r"\w+/",
    r"ldap(?:add|modify|delete|search|passwd|whoami)": r"-w ?",
    r"ssh|scp|psql|mkdir": r"(?!)",  # nothing, even after another program: `sshpass -p secret ssh -p 22`
}
_PROGRAM = re.compile("|".join(f"({program})" for program in _PASSWORD_OPTIONS))
_PASSWORD_PREFIXES = tuple(_PASSWORD_OPTIONS.values())
_WORD_IN_TEXT = re.compile(r"""(?:[^\s'"\\;&|]|\\.|'[^'\n]*'|"(?:[^"\\\n]|\\.)*")+|[;&|\n]""")
_PROGRAM_IN_TEXT = re.compile(rf"(?<![\w-])(?:{'|'.join(_PASSWORD_OPTIONS)}) (?:\\\n|.)*")
_LOGIN = re.compile(r"(?P<user>[\w.@-]+):(?!//|\d+\Z|(?P=user)\Z)(?P<password>.+)")  # unlike `docker run -u 1000:1000`
_SEPARATOR = re.compile(r"[;&|\n]+")

_OPTION = re.compile(r"-[a-zA-Z]|--[a-z][a-z-]*(?:=.*)?")
_NAMED_OPTION = re.compile(r"(?!--(?:no|ask|skip|with|without|use)-)--?[\w.-]+(?<!-stdin)")  # not `--no-password`
_ASSIGNED_NAME = re.compile(r"""['"]?([\w.-]{1,80})(?:=|: )""")
_ENTRY = re.compile(rf"[\d,]{{1,5}}|.*[:/.{UNKNOWN}].*")  # what follows `--key` for a column, a file or a Redis key
# A constant, a variable, or code that makes or reads the value, as in `session = Session()`.
_NO_LITERAL = re.compile(
    rf"""['"]?(?:\w+[ =])?{UNKNOWN}+['"]?[,;)]*|(?i:null|none|true|false|\d?)[,;)]*"""
    r"|[\w.]{0,40}[Ss]ession[\w.]{0,40}\(\S*|(?:os|uuid|secrets|settings)\.\w+\S*"
)
_SECRETS_IN_WORD = (
    # An address that is a whole argument may have any character in its password, and no scheme.
    r"(?s)\A(?:[\w-]+=)*[\w+:]+://[^/:\s]*:(?![\d\0]+[/?\s])(.+)@",
    r"(?s)\A(?:[\w-]+=)*(?!mailto:)[\w.\0-]*:(?!\w*:?//| )(.+)@(?!sha256:)[\w.\[\0-]\S*\Z",
    r"(?i)(?:identified (?:with \w+ )?by |password\()'((?:[^']|'')+)'",
    r'(?i)password\("([^"]+)"',
    r"\Apass:(.+)",  # OpenSSL
)
_STRING_IN_CALL = re.compile(r"""(['"])[^'"]*\1[,)]+""")  # in `password='…')`, only the inside is secret
_WORD_OR_VARIABLE = re.compile(r"[a-z]+|\$\w+|.*(?:\$[{(]|\{\w+\}|\*\*\*).*")
_SNAKE_CASE = re.compile(r"[a-z]{1,15}(?:_[a-z]{1,15})+")
_WEB_ADDRESS = re.compile(r"""https?://[^/\s]*(/[^\s?'"]*)""")


class ArgumentSecret(NamedTuple):
    """The place of a credential in a command: `words[position][start:end]`."""

    position: int
    start: int
    end: int


def find_credentials(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans to mask in any text. They may overlap."""
    yield from find_logins(text)
    yield from _find_labelled_secrets(text)


def _find_labelled_secrets(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans that a name, a prefix, a scheme or an option gives away."""
    if "=" in text:
        yield from (match.span(2) for match in _PARAMETER.finditer(text) if is_secret(match[1]))
    if "/bot" in text:
        yield from (match.span(1) for match in _BOT_TOKEN.finditer(text))
    yield from find_tokens(text)
    yield from find_address_tokens(text)
    yield from find_named_values(text)
    yield from _find_passwords_in_commands(text)


def _find_passwords_in_commands(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans that a text's commands give to a program that is known to take a password there."""
    has_option = any(option in text for option in (" -", " /p ", " /P "))
    for command in _PROGRAM_IN_TEXT.finditer(text) if has_option else ():
        words = list(_WORD_IN_TEXT.finditer(text, *command.span()))
        for position, start, end in _find_program_passwords([word[0] for word in words]):
            offset = words[position].start()
            yield offset + start, offset + end


def list_command_passwords(command: str) -> list[str]:
    """Return the passwords that a command spells out, if they could not be taken for another word elsewhere."""
    values = (command[start:end].strip("'\"") for start, end in _find_passwords_in_commands(command))
    return [value for value in values if len(value) >= DISTINCTIVE and not _WORD_OR_VARIABLE.fullmatch(value)]


def holds_secret(text: str) -> bool:
    """Return whether a value may be or contain a credential. It errs towards yes, unlike `find_credentials`."""
    if _is_random(text) or JWT.search(text):
        return True
    return any(map(is_secret, _NAMED.findall(text))) or any(find_credentials(text))


def is_secret_variable(name: str, value: str) -> bool:
    """Return whether the whole value of an environment variable is a credential."""
    if _SHELL_VARIABLE.match(f"{name}={value}"):
        return False
    is_url_path = "/" in value and "://" not in value
    if "HOOK" in name.upper() and is_url_path and not is_local_path(value):
        return True
    return is_secret(name) or "PASS" in name.upper()


def is_local_path(text: str) -> bool:
    """Return whether a path starts in a folder of this machine, and the part that does not exist holds no token.

    The path of a URL may start like a local one: `/dev/notify/x7Kq2mPz`.
    """
    existing = 0  # characters
    for part in re.finditer(r"[^/\\]+", text):
        if not os.path.exists(text[: part.end()]):  # noqa: PTH110 - Path.exists raises for a long name
            break
        existing = part.end()
    return text == "/" or (existing > 0 and not _UNLIKE_A_FILE.search(text, existing))


def _is_random(text: str) -> bool:
    return len(text) < _MAX_OPAQUE_LENGTH and not text.startswith(("/", "--")) and bool(OPAQUE.fullmatch(text))


def find_secret_words(words: Sequence[str]) -> set[int]:
    """Return the positions of a command's words that may hold a credential."""
    positions = {secret.position for secret in find_command_secrets(words)}
    return positions | {position for position, word in enumerate(words) if holds_secret(word)}


def find_command_secrets(words: Sequence[str]) -> list[ArgumentSecret]:
    """Return the credentials in a command's unquoted words. They may overlap."""
    secrets = list(_find_program_passwords(words))
    for position, (previous, word) in enumerate(zip(["", *words], words)):
        if _NAMED_OPTION.fullmatch(previous) and not _OPTION.fullmatch(word) and _is_secret_argument(previous, word):
            secrets.append(ArgumentSecret(position, 0, len(word)))
        if previous in ("-u", "--user") and (login := _LOGIN.fullmatch(word)):
            secrets.append(ArgumentSecret(position, *login.span("password")))
        secrets += [ArgumentSecret(position, *span) for span in _find_in_word(word)]
    return [secret for secret in secrets if not _NO_LITERAL.fullmatch(words[secret.position], secret.start, secret.end)]


def _find_program_passwords(words: Sequence[str]) -> Iterator[ArgumentSecret]:
    """Yield the passwords that only their program reveals. It may follow another, as in `docker exec db mysql -pX`."""
    prefix = ""
    password_position = -1
    for position, word in enumerate(words):
        if position == password_position:
            continue
        if _SEPARATOR.fullmatch(word):
            prefix = ""
        elif program := _PROGRAM.fullmatch(word.rpartition("/")[2].removesuffix(".exe")):
            # In `curl http://web/login -u …` and `mysql -h mongo -p…`, the word is only an argument.
            is_argument = "://" in word or (prefix and words[position - 1] in ("-h", "-u", "-D", "--host", "--user"))
            prefix = prefix if is_argument else _PASSWORD_PREFIXES[(program.lastindex or 1) - 1]
        option = prefix and re.match(prefix, " ".join(words[position : position + 2]))
        if option and option.end() < len(word):
            yield ArgumentSecret(position, option.end(), len(word))
        elif option and option.end() > len(word):
            password_position = position + 1
            yield ArgumentSecret(password_position, option.end() - len(word) - 1, len(words[password_position]))


def _is_secret_argument(name: str, value: str) -> bool:
    """Return whether the value of an option, a header or an assignment is a credential."""
    may_name_entry = name == "key" or _ENTRY.fullmatch(value)
    name = name.lstrip("-")
    if may_name_entry and is_lookup_key(name, value):
        return False
    if "hook" in name.lower() and _WEB_ADDRESS.match(value):
        return True
    if is_secret(name):
        return is_secret_field(name)
    if name.isupper():
        return is_secret_variable(name, value)
    return name.endswith("masterauth")


def _find_in_word(word: str) -> Iterator[tuple[int, int]]:
    start = 0
    while name := _ASSIGNED_NAME.match(word, start):  # more than one in `--env=DB_PASS=…`
        start = name.end()
        if _is_secret_argument(name[1], word[start:]) and not _STRING_IN_CALL.fullmatch(word, start):
            yield start, len(word)
            break
    # Base64 ends with `=`, and is then no assignment.
    start = start if word[start:].strip("=") else 0
    is_name = _SNAKE_CASE.fullmatch(word, start) or is_local_path(word[start:])
    if _is_random(word[start:]) and not is_name:
        yield start, len(word)
    yield from _find_labelled_secrets(word)
    yield from _find_url_secrets(word)
    for pattern in _SECRETS_IN_WORD:
        yield from (match.span(1) for match in re.finditer(pattern, word))

    # The word may be a command itself, as in `ssh db 'seed --token …'`.
    inner_words = list(_WORD_IN_TEXT.finditer(word))
    if len(inner_words) > 1:
        for position, start, end in find_command_secrets([inner[0] for inner in inner_words]):
            offset = inner_words[position].start()
            yield offset + start, offset + end


def _find_url_secrets(text: str) -> Iterator[tuple[int, int]]:
    """Yield the passwords of URLs without their users, and the tokens in their paths."""
    for start, end in find_logins(text):
        user, colon, password = text[start:end].partition(":")
        is_web = text.endswith(("http://", "https://"), 0, start)
        if password and not _is_random(user):
            yield start + len(user + colon), end
        elif is_web or _is_random(user):
            yield start, end
    for address in _WEB_ADDRESS.finditer(text):
        is_hook = "hook" in address[0].lower()
        parts = re.split("[/:]", address[1])
        if any(_is_random(part) or (is_hook and len(part) >= 2 * DISTINCTIVE) for part in parts):
            yield address.start(1) + 1, address.end(1)
