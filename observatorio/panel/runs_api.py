"""Flask routes to list, compare, start and stop runs, and to serve their reports."""

import threading
from pathlib import Path
from typing import Any, NamedTuple

from flask import Blueprint, Response, jsonify, request
from werkzeug.exceptions import BadRequest, Conflict, NotFound, RequestEntityTooLarge, UnsupportedMediaType

from comun import run_names
from comun.access import check_may_start_runs
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.middleware import HEADERS, allow_parameters, read_requested_language
from observatorio.panel import query, responses
from observatorio.panel.responses import MAX_REQUESTS, MAX_THREADS
from observatorio.panel.run_process import BUSY, Order, RunProcess, RunRefused
from observatorio.panel.runs import FAULT_PAGE, REPORT, Runs, read_file

NAME = run_names.NAME  # the pattern that `load --name` accepts
NAME_RULE = N_(
    "El nombre debe tener de 1 a 64 letras, cifras, puntos, guiones o guiones bajos, y no empezar por punto ni guion."
)
MAX_BODY_SIZE = 1_000  # maximum bytes in a request body
MAX_BODY_READERS = 4  # concurrent body reads per process; a stalled client occupies a thread
# A report embeds its own Content-Security-Policy with hashes of its contents. This header adds a sandbox, so that a
# tampered report cannot reach the panel, the user's credentials or the network.
REPORT_POLICY = (
    "sandbox allow-scripts; default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)


class RunSources(NamedTuple):
    """The collaborators of the routes. `has_token` is true if the guard requires the monitor's token."""

    runs: Runs
    process: RunProcess
    has_token: bool


def make_runs_api(sources: RunSources) -> Blueprint:
    """Build the blueprint, without starting any process."""
    api = Blueprint("runs", __name__)
    runs, process, has_token = sources
    readers = threading.Semaphore(MAX_BODY_READERS)

    @api.get("/api/runs")
    def show_runs() -> Response:
        allow_parameters("kind")
        latest = runs.latest(with_faults=query.read_choice("kind", ("load", "all")) == "all")
        error = check_may_start_runs(request.environ, has_token=has_token)
        refusal = error.description if error else None
        return jsonify(responses.Runs(runs=latest, current=process.current(), refusal=refusal))

    @api.post("/api/runs")
    def start_run() -> tuple[Response, int]:
        allow_parameters()
        return jsonify(id=_call_or_conflict(process.start, _parse_order(_read_authorised_body()))), 202

    @api.post("/api/runs/<run_id>/stop")
    def stop_run(run_id: str) -> tuple[Response, int]:
        allow_parameters()
        if _read_authorised_body():
            raise BadRequest(_("El cuerpo debe ser un objeto vacío."))
        _call_or_conflict(process.stop, run_id)
        return jsonify(id=run_id), 202

    @api.get("/api/comparison")
    def compare_runs() -> Response:
        allow_parameters("a", "b", "anyway")
        first, second = (runs.folder(request.args.get(side, "")) for side in ("a", "b"))
        anyway = query.read_integer("anyway", 0, 0, 1) == 1
        if first is None or second is None:
            raise NotFound(_("No se conoce alguna de esas dos ejecuciones."))
        return jsonify(_call_or_conflict(process.comparison, first, second, anyway=anyway))

    @api.get("/runs/<name>/report.html")
    def show_report(name: str) -> Response:
        return _serve_sandboxed(_read_report(runs.folder(name)))

    @api.get("/runs/<name>/faults.html")
    def show_faults(name: str) -> Response:
        return _serve_sandboxed(_read_fault_page(runs.fault_folder(name)))

    @api.get("/runs/<name>/<fault>/<run>/report.html")
    def show_fault_report(name: str, fault: str, run: str) -> Response:
        return _serve_sandboxed(_read_report(runs.load_folder(name, fault, run)))

    def _read_report(folder: Path | None) -> bytes | None:
        """Return a run's stored report, or its translation if `lang` asks for another language."""
        if folder is None:
            return None
        page = read_file(folder / REPORT)
        language = read_requested_language(request)
        if page and language and f'<html lang="{language}">'.encode() not in page:
            return _call_or_conflict(process.translate_report, folder) or page
        return page

    def _read_authorised_body() -> dict[str, Any]:
        """Authorise a state-changing request and return its JSON body. Raises HTTPException."""
        if error := check_may_start_runs(request.environ, has_token=has_token):
            raise error
        if request.mimetype != "application/json":  # a cross-site form cannot send this content type
            raise UnsupportedMediaType(_("Hace falta un cuerpo de tipo application/json."))
        if request.content_length is None or request.content_length > MAX_BODY_SIZE:
            raise RequestEntityTooLarge(
                _("El cuerpo puede tener {most} bytes como máximo, y debe decir cuántos.", most=count(MAX_BODY_SIZE))
            )
        if not readers.acquire(blocking=False):
            raise Conflict(_(BUSY))
        try:
            body = request.get_json(silent=True)
        except RecursionError:
            body = None
        finally:
            readers.release()
        if not isinstance(body, dict):
            raise BadRequest(_("El cuerpo debe ser un objeto de JSON."))
        return body

    return api


def _read_fault_page(folder: Path | None) -> bytes | None:
    """Return the page of a fault run, in the language of `lang` if the run wrote it in that one too."""
    if folder is None:
        return None
    language = read_requested_language(request)
    if language and (page := read_file(folder / run_names.name_fault_page(language))):
        return page.replace(b'/report.html"', f'/report.html?lang={language}"'.encode())
    return read_file(folder / FAULT_PAGE)


def _serve_sandboxed(page: bytes | None) -> Response:
    if page is None:
        raise NotFound(_("No se conoce esa ejecución, o no tiene informe."))
    return Response(page, mimetype="text/html", headers=dict(HEADERS) | {"Content-Security-Policy": REPORT_POLICY})


def _parse_order(body: dict[str, Any]) -> Order:
    if set(body) != set(Order._fields):
        raise BadRequest(_("El cuerpo debe tener threads, requests y name, y nada más."))
    threads = _parse_integer(body, "threads", MAX_THREADS)
    requests = _parse_integer(body, "requests", MAX_REQUESTS)
    name = run_names.normalize(body["name"]) if isinstance(body["name"], str) else None
    if name is None:
        raise BadRequest(_(NAME_RULE))
    return Order(threads, requests, name)


def _parse_integer(body: dict[str, Any], name: str, highest: int) -> int:
    value = body[name]
    if type(value) not in (int, float) or value not in range(1, highest + 1):  # 5.0 is a whole number in JSON
        raise BadRequest(_("{name} debe ser un número entero entre {low} y {high}.", name=name, low=1, high=highest))
    return int(value)


def _call_or_conflict(action: Any, *args: Any, **options: Any) -> Any:
    try:
        return action(*args, **options)
    except RunRefused as exc:
        raise Conflict(str(exc)) from exc
