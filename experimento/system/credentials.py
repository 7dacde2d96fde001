"""Recognise the credentials that must not be written into an experiment file."""

import re

from celery_accounting.launch import OPAQUE
from comun.secrets import is_secret

JWT = re.compile(r"eyJ[\w-]{6,}\.[\w-]{6,}\.[\w-]*")
_LOGIN_IN_URL = re.compile(r"://[^/\s]*@")
_NAMED = re.compile(r"""([\w-]{1,64})\\?["']?\s*[=:>]""")  # `password=…`, `"token": …`, `<secret>…`


def holds_secret(text: str) -> bool:
    """Return whether a text looks like a credential or contains one."""
    return bool(
        JWT.search(text)
        or _LOGIN_IN_URL.search(text)
        or (len(text) < 4_096 and OPAQUE.fullmatch(text) and not text.startswith("/"))
        or any(map(is_secret, _NAMED.findall(text)))
    )
