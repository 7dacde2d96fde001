"""Replace secrets with `${VARIABLES}`, and collect their values for the `env_file`."""

import re
from itertools import count
from urllib.parse import quote

from experimento.discovery.call import Call, Place, Value
from experimento.discovery.words import Lookup
from experimento.system.expansion import is_secret
from experimento.system.http_tables import PLACEHOLDER

JWT = re.compile(r"eyJ[\w-]{6,}\.[\w-]{6,}\.[\w-]*")
SCHEME = re.compile(r"(?:(?:Bearer|Token|JWT|Basic|Api-?Key) +)?", re.IGNORECASE)  # of an Authorization header
_LOGIN_IN_URL = re.compile(r"://[^/\s]*@")
_NAMED = re.compile(r"""([\w-]{1,64})\\?["']?\s*[=:>]""")  # `password=…`, `"token": …`, `<secret>…`
_OPAQUE = re.compile(r"(?=.*\d)(?=.*[a-z])(?=.*[A-Z])[\w+/=-]{24,}|[a-z]{2,4}[_-](?:live|test)?[_-]?\w{24,}")
_SHORTEST_IN_PATH = 12  # characters; `/auth/login` holds no secret


class Vault:
    """The variables of a new experiment file."""

    def __init__(self, environment: Lookup) -> None:
        """The `environment` overrides the `env_file`, so a name that has another value there is avoided."""
        self.values: dict[str, str] = {}
        self._environment = environment

    def variable(self, name: str, value: str) -> str:
        """Store a value under a name like this one, and return its `${NAME}`."""
        base = re.sub(r"[^A-Z0-9]+", "_", re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).upper()).strip("_") or "SECRET"
        base = f"APP_{base}" if base[0].isdigit() or base.startswith("SUITE_") else base
        names = (base if number == 1 else f"{base}_{number}" for number in count(1))
        name = next(name for name in names if (self.values.get(name) or self._environment(name) or value) == value)
        self.values[name] = value
        return f"${{{name}}}"

    def protect(self, call: Call) -> None:
        """Replace the secrets of a request."""
        call.rewrite(self._replacement)
        for upload in (upload for uploads in call.files.values() for upload in uploads):
            if holds_secret(upload.get("content", "")):
                upload["content"] = self.variable("UPLOAD", upload["content"])

    def _replacement(self, value: Value) -> str | None:
        place, name, text = value
        is_named = is_secret(name) and (place is not Place.PATH or len(text) >= _SHORTEST_IN_PATH)
        scheme = SCHEME.match(text) if name.lower().endswith("authorization") else None
        prefix = scheme[0] if scheme else ""
        secret = text.removeprefix(prefix)
        if not secret or PLACEHOLDER.fullmatch(secret) or not (is_named or holds_secret(text)):
            return None
        if place in (Place.PATH, Place.QUERY) and "%" in secret:  # otherwise it would pass for already encoded
            secret = quote(secret, safe="")
        name = {"bearer": "TOKEN", "basic": "BASIC_AUTH"}.get(prefix.strip().lower(), name)
        return prefix + self.variable(name if is_named or place is not Place.PATH else "URL_TOKEN", secret)


def holds_secret(text: str) -> bool:
    """Return whether a text looks like a credential or contains one. The file has no escape for `${`, so that too."""
    return bool(
        "${" in text
        or JWT.search(text)
        or _LOGIN_IN_URL.search(text)
        or (len(text) < 4_096 and _OPAQUE.fullmatch(text) and not text.startswith("/"))
        or any(map(is_secret, _NAMED.findall(text)))
    )
