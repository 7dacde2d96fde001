"""Render the two HTML pages, the panel and the API documentation, in the request's language, and serve their files."""

from pathlib import Path
from typing import Any

from flask import Flask, Response, after_this_request, render_template, send_from_directory
from werkzeug.exceptions import NotFound

from comun.causes import JOB_TEXTS, Code
from comun.i18n.figures import percent
from comun.i18n.language import LANGUAGES, _, command, current, load_page_translations
from comun.middleware import HEADERS
from observatorio.panel.openapi import describe_allowed_values, get_document, name_response_type
from observatorio.panel.panel_state import STATIONS

NAMES = {"es": "Español", "en": "English"}  # each language's name in that language
STATIC_FOLDER = Path(__file__).with_name("static")


def serve_static_files(app: Flask) -> None:
    """Serve the panel's files below `/static/`. As with templates, a file of the application itself comes first."""

    def send_static_file(filename: str) -> Response:
        try:
            return app.send_static_file(filename)
        except NotFound:
            return send_from_directory(STATIC_FOLDER, filename, max_age=app.get_send_file_max_age(filename))

    app.view_functions["static"] = send_static_file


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
