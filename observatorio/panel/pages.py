"""Render the two HTML pages, the panel and the API documentation, in the request's language."""

from typing import Any

from flask import Response, after_this_request, render_template

from comun.causes import JOB_TEXTS, Code
from comun.i18n.figures import percent
from comun.i18n.language import LANGUAGES, _, command, current, load_page_translations
from comun.middleware import HEADERS
from observatorio.panel.openapi import describe_allowed_values, get_document, name_response_type
from observatorio.panel.panel_state import STATIONS

NAMES = {"es": "Español", "en": "English"}  # each language's name in that language


def render_panel() -> str:
    causes = {code.value: code.text for code in Code} | JOB_TEXTS
    texts = {"catalogue": load_page_translations(current()), "causes": {key: _(text) for key, text in causes.items()}}
    return _render_page("panel.html", stations=STATIONS, percent=percent, command=command(), **texts)


def render_docs() -> str:
    return _render_page("docs.html", document=get_document(), allowed=describe_allowed_values, kind=name_response_type)


def _render_page(template: str, **values: Any) -> str:
    others = [(code, NAMES[code]) for code in LANGUAGES if code != current()]
    page = render_template(template, _=_, language=current(), others=others, **values)
    after_this_request(_add_security_headers)
    return page


def _add_security_headers(response: Response) -> Response:
    response.headers.update(HEADERS)
    return response
