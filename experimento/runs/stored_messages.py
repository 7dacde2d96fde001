"""Messages in a run's files: stored as `{"code": …, "args": {…}}`, and rendered in the reader's language.

`message_codes.toml` gives each message its code. Outside text, such as a service's answer, is stored as a string.
"""

import math
import tomllib
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

from comun.i18n import figures
from comun.i18n.language import AMOUNT, N_, Message, _, joined, ngettext
from experimento.output.error_masking import mask_output
from experimento.runs.legacy_messages import translate_stored

CODES = Path(__file__).with_name("message_codes.toml")
_FIGURES: dict[str, Callable[..., str]] = {
    "decimal": figures.decimal,
    "figure": figures.figure,
    "percent": figures.percent,
}
_STORED_ONLY = (  # earlier runs have them, so the catalogue must keep them
    N_("el testigo terminó con {code}: {why}"),
    N_("responde 200 con una página HTML a cualquier id; ¿es una página de inicio de sesión?"),
)
_JOINED = "joined"
_CAUSES = ("why", "what")  # arguments that may hold any error's text
_MAX_DIGITS = 20


def encode(value: Any) -> Any:
    """Return a JSON value with each Message in it replaced by its code and arguments."""
    if isinstance(value, dict):
        return {key: encode(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [encode(item) for item in value]
    if not isinstance(value, Message) or (code := _index_codes().get(value.source)) is None:
        return value
    if any(isinstance(item, float) and not math.isfinite(item) for item in value.values.values()):
        return value
    if code == _JOINED:
        return {"code": code, "args": encode(list(value.values.values()))}
    args = value.values
    if code not in _FIGURES:  # a caller may pass more values than its text shows
        args = {name: item for name, item in args.items() if name == AMOUNT or f"{{{name}" in str(value.source)}
    return {"code": code, "args": encode(args)}


def decode(fields: dict[str, Any]) -> Any:
    """Render a JSON object that is a stored message, and return any other unchanged: an `object_hook` for `json`.

    A message with an unknown code or invalid arguments is shown as its code and arguments.
    """
    if fields.keys() != {"code", "args"} or not isinstance(fields["code"], str):
        return fields
    code = fields["code"]
    args = fields["args"]
    try:
        return _render(code, args)
    except LookupError, TypeError, ValueError, ArithmeticError, AttributeError:
        return f"{code} {args}" if args else code


def _render(code: str, args: Any) -> str:
    if code == _JOINED:
        return joined(*map(_translate_cause, args))
    if code in _FIGURES:
        if not all(0 <= args.get(name, 0) <= _MAX_DIGITS for name in ("places", "digits")):
            raise ValueError(code)
        return _FIGURES[code](**args)
    source = load_sources()[code]
    if source in _STORED_ONLY:
        args = {**args, "why": mask_output(args["why"])}
    values = {
        name: _translate_cause(value) if name in _CAUSES else value for name, value in args.items() if name != AMOUNT
    }
    return _(source, **values) if isinstance(source, str) else ngettext(source[0], source[1], args[AMOUNT], **values)


def _translate_cause(value: Any) -> Any:
    """Translate a cause that has no code, if it is one of the suite's sentences."""
    return translate_stored(value) if type(value) is str else value


@cache
def load_sources() -> dict[str, str | tuple[str, ...]]:
    """Return the untranslated text of each code, or its singular and plural."""
    tables = tomllib.loads(CODES.read_text(encoding="utf-8"))
    return {
        f"{area}.{name}": text if isinstance(text, str) else tuple(text)
        for area, table in tables.items()
        for name, text in table.items()
    }


@cache
def _index_codes() -> dict[object, str]:
    return {source: code for code, source in {**load_sources(), **_FIGURES, _JOINED: joined}.items()}
