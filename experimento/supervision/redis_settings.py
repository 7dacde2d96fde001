"""Keep the configuration of an application's Redis across a restart, which forgets every `CONFIG SET`."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

import redis

from comun import store
from comun.errors import StoreUnavailable

_TIMEOUT = 5.0  # seconds for one command
_NEEDLESS_AUTH = "without any password configured"  # in Redis's reply to AUTH


def read_settings(url: str) -> dict[str, str]:
    """Return every setting. Raises StoreUnavailable, or redis's errors if the server does not allow CONFIG."""
    reply = store.command(url, "CONFIG", "GET", "*", timeout=_TIMEOUT)
    return dict(reply) if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


def read_info(url: str) -> dict[str, Any]:
    """Return all sections of INFO. Raises as `read_settings` does."""
    with store.translate_errors():
        return dict(store.connect(url, timeout=_TIMEOUT).info("all"))


def restore_settings(url: str, settings: Mapping[str, str]) -> list[str]:
    """Set again what a restart has changed, and return the names of those settings. Raises StoreUnavailable.

    One that only a start can set is left as it is.
    """
    if password := settings.get("requirepass"):
        _restore_password(url, password)
    with store.translate_errors():
        store.command(url, "PING", timeout=_TIMEOUT)  # it refuses this while it loads its files
        changed = [name for name, value in read_settings(url).items() if settings.get(name, value) != value]
    for name in changed:
        try:
            store.command(url, "CONFIG", "SET", name, settings[name], timeout=_TIMEOUT)
        except redis.ResponseError:
            continue
    return changed


def _restore_password(url: str, password: str) -> None:
    try:
        store.command(url, "PING", timeout=_TIMEOUT)
    except (StoreUnavailable, redis.RedisError) as exc:
        if _NEEDLESS_AUTH not in f"{exc} {exc.__cause__}":
            raise
        login = urlsplit(url).netloc.rpartition("@")[0]
        store.command(url.replace(f"{login}@", "", 1), "CONFIG", "SET", "requirepass", password, timeout=_TIMEOUT)
