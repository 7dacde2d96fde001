"""Encode an account as JSON in pieces, so that a million requests need little memory."""

import json
from collections.abc import Iterator
from functools import lru_cache

from experimento.account import render
from experimento.account.endings import Account
from experimento.account.hops import Path
from experimento.account.lazy import loaded

_ENTRIES = 20_000  # encoded entries to remember


def pieces(account: Account, path: Path) -> Iterator[str]:
    """Yield the text of `json.dumps(render.as_document(account, path), indent=1)`."""
    endings = loaded(account.endings)

    @lru_cache(_ENTRIES)
    def encoded(model: str, process: str | None, why: str) -> str:
        entry = render.as_entry(endings[model], account.sample.get(endings[model].task))
        if process is not None:
            entry |= {"process": process, "why": why}
        return json.dumps(entry, indent=1).replace("\n", "\n  ")

    yield json.dumps({**render.as_overview(account, path), "endings": {}}, indent=1).removesuffix("}\n}")
    separator = ""
    for request, model, process, why in account.likenesses():
        yield f"{separator}\n  {json.dumps(request)}: {encoded(model, process, why)}"
        separator = ","
    yield "\n }\n}" if separator else "}\n}"
