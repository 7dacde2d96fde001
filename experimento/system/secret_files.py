"""Recognise the files that hold credentials, such as `.env`. A run stores only keyed digests of them."""

import re
from fnmatch import fnmatch
from pathlib import PurePosixPath

from celery_accounting.credentials import find_credentials
from celery_accounting.secret_patterns import SECRET_WORD, is_secret_field

_NAMES = (
    *(".env*", "*env", "*.env.*", "env.txt", "*.envrc", ".dev.vars", "*.tfvars", "*.cnf", "[._]netrc", ".npmrc"),
    *(".pypirc", "*.pem", "*.key", "*.p12", "*.pfx", "*.jks", "*.keystore", "id_rsa", "id_ed25519", "id_ecdsa"),
)
_STRUCTURED_SUFFIXES = (".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".conf", ".properties", ".xml")
_SETTINGS_SUFFIXES = ("", ".txt", *_STRUCTURED_SUFFIXES)
_LITERAL_SETTING = re.compile(r"""(?<![\w.-])([\w.-]{1,80})["']?[ \t]*[:=>][ \t]*["']?[^\s"'$<{\[=]""")
_SECRETS_NOUN = re.compile(rf"\.?(?:{SECRET_WORD})(?:d|os?|[ñn]as?|e?s)?")  # `secrets` or `claves`, not `secretaria`
_LARGEST_SETTINGS = 65_536  # bytes of a file whose lines are examined
_ASSIGNMENT = re.compile(r"""(?:export |(?i:set) "?|\$env:)?(?P<name>[\w.-]{1,80}) *=(?!=)""")  # not `pyjwt==2`
_OTHER_LINE = re.compile(r"[#;!].*|\[.*\]|(?i:@?echo off|rem .*)|")  # a comment, a section or nothing


def holds_credentials(name: str, content: bytes, *, is_program: bool) -> bool:
    """Return whether a file is of the kind of `.env`, by its path within the system or by its lines."""
    path = PurePosixPath(name)
    is_examined = len(content) <= _LARGEST_SETTINGS
    text = content.replace(b"\0", b"").decode("ascii", errors="ignore") if is_examined else ""  # also reads UTF-16
    if _assigns_credential(text):
        return True
    if is_program:  # `auth.py` and `password_reset.js` are code
        return bool(_SECRETS_NOUN.fullmatch(path.stem.lower()))
    is_in_secrets_folder = any(_SECRETS_NOUN.fullmatch(folder.lower()) for folder in path.parent.parts)
    has_known_name = any(fnmatch(path.name.lower(), pattern) for pattern in _NAMES)
    is_named_as_secret = path.suffix.lower() in _SETTINGS_SUFFIXES and is_secret_field(path.stem)
    has_secret_setting = path.suffix.lower() in _STRUCTURED_SUFFIXES and _sets_credential(text)
    return has_known_name or is_in_secrets_folder or is_named_as_secret or has_secret_setting


def _sets_credential(text: str) -> bool:
    """Return whether a file such as `compose.yml` spells out a credential. `password: ${DB_PASSWORD}` does not."""
    return any(map(is_secret_field, _LITERAL_SETTING.findall(text))) or any(find_credentials(text))


def _assigns_credential(text: str) -> bool:
    """Return whether a file has only lines such as `NAME=value`, and a credential among them."""
    lines = [line for line in map(str.strip, text.splitlines()) if not _OTHER_LINE.fullmatch(line)]
    names = [assignment["name"] for line in lines if (assignment := _ASSIGNMENT.match(line))]
    if not names or len(names) < len(lines):
        return False
    return any(map(is_secret_field, names)) or any(find_credentials(text))
