"""Make a self-contained HTML page of a document, with its styles and scripts inlined, and draw its charts."""

import base64
import hashlib
from collections.abc import Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import TYPE_CHECKING
from urllib.parse import quote

from markupsafe import Markup

from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import _, current, ngettext
from comun.installation import ROOT
from experimento.judgement import wording
from experimento.output import html
from experimento.output.document import Answer, Document, Drawing, OnPage, to_plain
from experimento.reports import detection
from experimento.reports.run_events import format_time_of_day
from experimento.stats.formatting import format_duration

if TYPE_CHECKING:
    from jinja2 import Environment

_page_environment: ContextVar[Environment] = ContextVar("page_environment")  # of the page that is being rendered


def render_page(
    document: Document,
    kind: str,
    name: str = "",
    *,
    footer: str = "",
    script: str = "",
    data: Mapping[str, object] | None = None,
) -> str:
    """Return the page of a document. `kind` says what report it is, and `name` which one.

    `script` names a file of `templates/` that draws charts from `data`.
    """
    environment = make_environment()
    token = _page_environment.set(environment)
    try:
        content = html.render(document)
    finally:
        _page_environment.reset(token)
    headline = _find_headline(document) or kind
    drawing = {"drawing": script, "chart_data": data} if script else {}
    template = environment.get_template("page.html")
    return template.render(drawing, content=content, headline=headline, kind=kind, name=name, footer=footer)


def _find_headline(document: Document) -> str:
    first = document[0] if document else None
    if isinstance(first, OnPage):
        return _find_headline(first.blocks)
    return to_plain(first.headline) if isinstance(first, Answer) else ""


def link_to(path: str) -> str:
    """Return the address of a file, given its path from the page's folder."""
    return quote(path)


def draw(template: str, macro: str, *arguments: object) -> Drawing:
    """Return the chart that a macro of a file of `templates/` draws. Only `render_page` can render it."""
    return Drawing(lambda: getattr(_page_environment.get().get_template(template).module, macro)(*arguments))


def make_environment() -> Environment:
    """Return the Jinja environment of the page's frame and of the charts."""
    from experimento.reports.template_loader import make_base_environment  # noqa: PLC0415 only HTML needs Jinja

    environment = make_base_environment()
    environment.filters.update(
        percent=percent, count=count, duration=format_duration, moment=format_timestamp, clock=format_time_of_day,
        latency=wording.format_latency, source=_hash_for_csp, sentence=wording.capitalise_first,
        tenths=detection.format_time_with_tenths,
    )  # fmt: skip
    environment.globals.update(_=_, ngettext=ngettext, language=current(), decimal=decimal)
    environment.globals.update(inlined=_read_asset, placed=_PositionRules())
    return environment


class _PositionRules:
    """Collect CSS rules for data-dependent positions, since the Content Security Policy forbids inline styles."""

    def __init__(self) -> None:
        self._rules: list[str] = []

    def __call__(self, rule: str) -> Markup:
        """Store a rule and return the attribute that selects it."""
        self._rules.append(rule)
        return Markup(' data-place="{}"').format(len(self._rules)).strip()

    def rules(self) -> Markup:
        """Return all rules as CSS. Their values are numbers only, so they need no escaping."""
        return Markup("\n".join(f'[data-place="{n}"] {{{rule}}}' for n, rule in enumerate(self._rules, 1)))  # noqa: S704


def _hash_for_csp(text: str) -> Markup:
    """Return the Content Security Policy hash source of an inline script or style."""
    digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
    return Markup("'sha256-{}'").format(digest)


def _read_asset(name: str) -> Markup:
    """Return one of the project's own files unescaped. It never contains data from a run."""
    return Markup((ROOT / name).read_text(encoding="utf-8"))  # noqa: S704


def format_timestamp(microseconds: int) -> str:
    """Format a timestamp in UTC. The page's script converts it to the reader's time zone."""
    try:
        return f"{datetime.fromtimestamp(microseconds / 1e6, UTC):%Y-%m-%d %H:%M:%S.%f}"
    except ValueError, OverflowError, OSError:  # another system's timestamp may be out of range
        return "—"
