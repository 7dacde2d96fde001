"""Recognise the files that hold credentials, such as `.env`, and digest them with a key that no run has.

Whoever has a plain digest of `DB_PASSWORD=violeta73` can try passwords until one matches.
"""

import hmac
import re
import secrets
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path, PurePosixPath

from celery_accounting.credentials import find_credentials
from celery_accounting.secret_patterns import SECRET_WORD, is_secret_field
from comun import files

KEY_FILE = "digest.key"  # in VAR_DIR
_KEY_SIZE = 32  # bytes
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


def load_key(var_dir: Path) -> bytes | None:
    """Return the key of a VAR_DIR, which is made on first use; None if it cannot be kept there."""
    path = var_dir / KEY_FILE
    try:
        var_dir.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
        with files.lock_directory(var_dir):  # two first runs must agree on one key
            if (key := _read_key(path)) is None:
                key = secrets.token_bytes(_KEY_SIZE)
                files.replace(path, key.hex() + "\n")
    except OSError:
        return None
    return key


def _read_key(path: Path) -> bytes | None:
    """Return None for a missing or damaged key. An empty one would protect nothing. Raises OSError."""
    with suppress(FileNotFoundError, ValueError), files.open_bytes(path, "rb") as file:
        key = bytes.fromhex(file.read(4 * _KEY_SIZE).decode())
        return key if len(key) == _KEY_SIZE else None
    return None


def digest_with_key(key: bytes, content: bytes) -> str:
    """Return a digest that only the key's owner can repeat."""
    return hmac.new(key, b"file:" + content, "sha256").hexdigest()[:12]


def identify_key(key: bytes) -> str:
    """Return a name that shows whether two runs had the same key, and does not reveal it."""
    return hmac.new(key, b"key", "sha256").hexdigest()[:12]
