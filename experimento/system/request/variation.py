"""Turn the fields of `[put] vary`, and their copies, into placeholders that get new values in each request."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from urllib.parse import quote

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.text import clean
from experimento.system.file.http_tables import HttpRequest
from experimento.system.request.fresh_values import draw_value
from experimento.system.request.request_fields import RequestField, list_fields, rewrite_fields, select_fields
from experimento.system.request.request_values import RequestPart
from experimento.system.request.shapes import MAIL_ADDRESS, Shape, is_reserved_address
from experimento.system.request.unique_fields import is_credential, is_distinctive, repeats


@dataclass(slots=True)
class Variation:
    """The varied values of a request, by the names of their placeholders."""

    shapes: dict[str, Shape] = field(default_factory=dict, repr=False)
    fields: dict[str, list[RequestField]] = field(default_factory=dict, repr=False)  # those that get each value

    def draw(self) -> dict[str, str]:
        """Return the values for one request."""
        return {name: draw_value(shape) for name, shape in self.shapes.items()}


def plan_variation(table: HttpRequest, names: Sequence[str], folder: Path) -> tuple[HttpRequest, Variation]:
    """Return the table with placeholders for the named fields, and what fills them. Raises ConfigurationError."""
    marker = _Marker(select_fields(list_fields(table, folder), names))
    return rewrite_fields(table, folder, marker.mark_field), marker.variation


def list_fixed_addresses(table: HttpRequest, names: Sequence[str], folder: Path) -> list[RequestField]:
    """Return the fields that keep a mail address when `names` are varied. Without names, skip reserved domains."""
    fields = list_fields(table, folder)
    varied = _collect_addresses(select_fields(fields, names))
    fixed = _collect_addresses(fields) - varied
    if not names:
        fixed = {address for address in fixed if not is_reserved_address(address)}
    return [source for source in fields if fixed & _collect_addresses([source]) and not is_credential(source)]


def _collect_addresses(fields: Sequence[RequestField]) -> set[str]:
    return {address.lower() for source in fields for address in MAIL_ADDRESS.findall(source.text)}


class _Marker:
    """Gives equal values the same placeholder."""

    def __init__(self, chosen: Sequence[RequestField]) -> None:
        self.variation = Variation()
        self._placeholders: dict[str, str] = {}  # by sample; addresses are in lower case
        # In a text with addresses only they are varied, so no other domain can result.
        self._addresses = _collect_addresses(chosen)
        self._sources: dict[str, list[RequestField]] = {}
        self._chosen = set(chosen)
        for source in chosen:
            if not MAIL_ADDRESS.search(source.text):
                self._sources.setdefault(source.text, []).append(source)
        distinctive = sorted(filter(is_distinctive, self._sources), key=len, reverse=True)
        copies = [rf"(?<![\w{{.-]){re.escape(text)}(?![\w-])" for text in distinctive]
        self._embedded = re.compile("|".join([MAIL_ADDRESS.pattern, *copies]))

    def mark_field(self, target: RequestField) -> str | None:
        """Return a field's spelling with placeholders, or None if nothing in it varies."""
        if any(repeats(target, source) for source in self._sources.get(target.text, ())):
            return self._mark_sample(target, target.text)
        if is_credential(target) and target not in self._chosen:
            return None
        text = self._embedded.sub(partial(self._mark_embedded, target), target.text)
        if text == target.text:
            return None
        if target.place is RequestPart.JSON:
            return json.dumps(text)[1:-1]
        if target.place in (RequestPart.PATH, RequestPart.QUERY):
            return quote(text, safe="{}$'")
        return text

    def _mark_embedded(self, target: RequestField, match: re.Match[str]) -> str:
        text = match[0]
        is_varied = text in self._sources or text.lower() in self._addresses
        return self._mark_sample(target, text) if is_varied else text

    def _mark_sample(self, target: RequestField, sample: str) -> str:
        key = sample if sample in self._sources else sample.lower()
        name = self._placeholders.setdefault(key, f"_vary{len(self._placeholders)}")
        shape = self.variation.shapes.setdefault(name, Shape.of(sample))
        has_unknown_domain = sample in self._sources and re.search(r"\S(?:@|%40)\S+\.", sample)
        if shape.size == 1 or (has_unknown_domain and not is_credential(target)):
            raise ConfigurationError(
                _("No se sabe variar el valor de «{name}». Póngale uno más sencillo.", name=clean(target.name, 80))
            )
        self.variation.fields.setdefault(name, []).append(target)
        return f"{{{name}}}"
