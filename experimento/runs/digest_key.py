"""Digest secrets with a key that no run has.

Whoever has a plain digest of `DB_PASSWORD=violeta73` can try passwords until one matches.
"""

import hmac
import secrets
from contextlib import suppress
from pathlib import Path

from comun import files

KEY_FILE = "digest.key"  # in VAR_DIR
_KEY_SIZE = 32  # bytes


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


def digest_masked_text(var_dir: Path | None, text: str) -> str:
    """Return `KEY:DIGEST`, by which `compare` notices a change under a text's masks; "" without a key."""
    key = var_dir and load_key(var_dir)
    return f"{identify_key(key)}:{digest_with_key(key, text.encode(errors='replace'))}" if key else ""
