"""Replace secrets with `${VARIABLES}`, and collect their values for the `env_file`."""

import json
import re
from collections.abc import Collection, Mapping
from functools import partial
from itertools import count
from typing import Any

from celery_accounting.credentials import holds_secret
from celery_accounting.secret_patterns import is_secret_field
from comun.inputs.variables import VARIABLE, escape_for_query, escape_literal
from comun.secrets import is_secret, register
from experimento.discovery.call import REFERENCE, Call, mark_reference
from experimento.discovery.words import Lookup
from experimento.output.request_masking import is_plain_segment
from experimento.system.file.http_tables import PLACEHOLDER
from experimento.system.request.request_fields import is_standard_header
from experimento.system.request.request_values import RequestPart, RequestValue, rewrite_url

SCHEME = re.compile(r"(?:(?:Bearer|Token|JWT|Basic|Api-?Key) +)?", re.IGNORECASE)  # of an Authorization header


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
        name = next(name for name in names if {self.values.get(name), self._environment(name)} <= {None, "", value})
        self.values[name] = value
        return f"${{{name}}}"

    def protect_options(self, options: Mapping[str, Any]) -> dict[str, Any]:
        """Return a broker's transport options with variables for their secrets."""
        protected = {name: value for name, value in options.items() if value is not None}
        for name, value in protected.items():
            is_literal = isinstance(value, str) and value and not VARIABLE.search(value)
            if isinstance(value, dict):
                protected[name] = self.protect_options(value)
            elif is_literal and (is_secret_field(name) or holds_secret(value)):
                protected[name] = self.variable(name, value)
        return protected

    def protect(self, call: Call) -> None:
        """Replace the credentials of a request before it is sent, so that no message shows them."""
        call.rewrite(self._replace_secret)
        for upload in call.uploads:
            if "filename" in upload and holds_secret(content := upload.get("content", "")):
                upload["content"] = self._store_secret(RequestValue(RequestPart.BODY, "UPLOAD", content))

    def move_private_values(self, call: Call, varied: Collection[str] = ()) -> None:
        """Replace the application's own headers, and the segments of the path that are no plain words.

        Call it last: the request's id has to become `{id}` first, and the `varied` values stay as samples.
        """
        call.rewrite(partial(self._move_private_value, varied))

    def move_segments(self, url: str) -> str:
        """Return an address with variables for the segments of its path that are no plain words."""
        return REFERENCE.sub(r"\1", rewrite_url(url, partial(self._move_private_value, ())))

    def _move_private_value(self, varied: Collection[str], value: RequestValue) -> str | None:
        part, name, text, _spelling = value
        has_placeholder = any(pattern.search(text) for pattern in (REFERENCE, PLACEHOLDER, VARIABLE))
        if not text or has_placeholder or text in varied:
            return None
        if part is RequestPart.HEADER and not is_standard_header(name):
            return self._store_value(value)
        if part is RequestPart.PATH and not is_plain_segment(value.spelling):
            return self._store_value(value._replace(name="URL_SEGMENT"))
        return None

    def _replace_secret(self, value: RequestValue) -> str | None:
        part, name, text, spelling = value
        if part is RequestPart.PATH:  # it is named after the segment before it, as in `/auth/login`
            is_named = is_secret(name) and not is_plain_segment(spelling)
        else:  # an `Idempotency-Key` may yet be varied
            is_named = is_secret_field(name) if part is RequestPart.HEADER else is_secret(name)
        scheme = SCHEME.match(spelling or text) if name.lower().endswith("authorization") else None
        prefix = scheme[0] if scheme else ""
        secret = text.removeprefix(prefix)
        if not secret or REFERENCE.search(secret) or not (is_named or holds_secret(text)):
            return None
        name = {"bearer": "TOKEN", "basic": "BASIC_AUTH"}.get(prefix.strip().lower(), name)
        name = name if is_named or part is not RequestPart.PATH else "URL_TOKEN"
        return prefix + self._store_secret(RequestValue(part, name, secret, spelling.removeprefix(prefix)))

    def _store_secret(self, value: RequestValue) -> str:
        register(value.text)
        return self._store_value(value)

    def _store_value(self, value: RequestValue) -> str:
        """Store a value decoded if the file's reader will restore its spelling, and otherwise as it was pasted."""
        if _is_respelled(value) or escape_literal(value.text) != value.text:
            return mark_reference(self.variable(value.name, value.spelling or value.text).replace("}", ":raw}"))
        return mark_reference(self.variable(value.name, value.text))


def _is_respelled(value: RequestValue) -> bool:
    """Return whether escaping a value for its place may give something else than the pasted text."""
    part, name, text, spelling = value
    if not spelling:
        return False
    escaped = json.dumps(text)[1:-1] if part is RequestPart.JSON else escape_for_query(text, "=", "")
    has_own_rules = (
        part is RequestPart.PATH or not name
    )  # a segment may keep its slashes, and a bare parameter everything
    return escaped != spelling or not text.isprintable() or (has_own_rules and text != spelling)
