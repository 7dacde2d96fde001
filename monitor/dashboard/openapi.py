"""The OpenAPI description of the HTTP API, and helpers for rendering it at /docs."""

from collections.abc import Sequence
from functools import cache
from typing import Any

from comun.i18n.language import LANGUAGES, N_, _, current, speaking
from comun.messages import Status
from monitor.dashboard import responses, targets_api
from monitor.dashboard.history import WINDOW_PATTERN
from monitor.dashboard.query import FARTHEST
from monitor.dashboard.responses import DESCRIPTIONS, ID_DESCRIPTION, METRICS, TARGET_STATES, UUID_PATTERN
from monitor.dashboard.runs import FOLDER
from monitor.dashboard.schemas import components, ref
from monitor.observability.counter_store import RECENT
from monitor.observability.target_store import KEPT
from monitor.web import WAITERS

Json = dict[str, Any]
STRING: Json = {"type": "string"}
COUNT: Json = {"type": "integer", "minimum": 0}

WINDOW = N_("un número y s, m, h, d, w o y")
INTRODUCTION = N_(
    "Consulta el estado del receptor de call center a través de la plataforma de mensajes. Cada consulta aceptada "
    "termina exactamente en una clase: disponible, no disponible o sin respuesta. Los errores son problem+json. "
    "Los textos están en el idioma que pide Accept-Language, español o inglés; los de /status, siempre en español."
)
WAITING = N_(
    "HEAD no hace ninguna consulta: 405. Con wait esperan {waiters} a la vez por proceso; las demás reciben 202 "
    "enseguida, y también quien espera cuando el broker deja de responder."
)
PROBLEMS = {
    400: N_("Un parámetro desconocido, repetido o imposible."),
    401: N_("Falta el token, en la cabecera Authorization: Bearer."),
    403: N_(
        "Sin token solo se atiende a esta máquina; ni nombres ajenos en Host, ni consultas de otro sitio o precargas."
    ),
    404: N_("No se conoce, o ya no se conserva."),
    409: N_("Ahora no: ya hay una ejecución en marcha, esa ya terminó, o el destino de latido aún no tiene datos."),
    413: N_("El cuerpo es demasiado largo, o no dice cuánto mide."),
    415: N_("El cuerpo no es de tipo application/json."),
    503: N_("El broker no responde o hay demasiadas consultas en curso; Retry-After dice cuándo volver."),
}


def document() -> Json:
    """Return the OpenAPI document in the current language, cached per language."""
    return _document(current())


@cache
def _document(language: str) -> Json:
    with speaking(language):
        return describe_api()


def describe_api() -> Json:
    """Return the whole document, OpenAPI 3.1 (https://spec.openapis.org/oas/v3.1.1)."""
    return {
        "openapi": "3.1.0",
        "info": {
            "title": _("Monitor del experimento de disponibilidad"),
            "version": "1.3.0",
            "description": _(INTRODUCTION),
        },
        "servers": [{"url": "/"}],
        "security": [{"token": []}, {}],
        "paths": _paths(),
        "components": {
            "schemas": components(),
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "description": _("MONITOR_TOKEN, si lo hay.")}
            },
        },
    }


def allowed(schema: Json) -> str:
    """Describe the values that a parameter's schema allows."""
    if "enum" in schema:
        return ", ".join(schema["enum"])
    if "maximum" in schema:
        return _("{low} a {high}", low=schema["minimum"], high=schema["maximum"])
    return str(schema["description"])


def _paths() -> Json:
    length = {"type": "string", "pattern": WINDOW_PATTERN, "default": "24h", "description": _(WINDOW)}
    window = _parameter("window", length, _("Cuánto tiempo hasta ahora, un año como máximo."))
    second = {**COUNT, "maximum": FARTHEST}
    since = _parameter("from", second, _("Desde; segundos desde 1970. Por omisión, la longitud de window antes de to."))
    until = _parameter("to", second, _("Hasta, sin incluirlo; por omisión, ahora."))
    wait = _parameter("wait", {"type": "number", "minimum": 0, "maximum": 30}, _("Segundos que esperar la respuesta."))
    limit_schema = {"type": "integer", "minimum": 1, "maximum": RECENT, "default": 20}
    limit = _parameter("limit", limit_schema, _("Número máximo de resultados."))
    status = _parameter("status", one_of(*(member.name.lower() for member in Status)), _("Solo las de esta clase."))
    identifier = _parameter("id", id_schema(), _("El id de la consulta."), "path")
    language = _parameter("lang", one_of(*LANGUAGES), _("El idioma; por omisión, el que prefiera el navegador."))
    target = _parameter("target", _target_name(), _("El destino; por omisión, el call center."))
    metric = _parameter(
        "metric", one_of(*METRICS), _("service: la disponibilidad del monitor; reported: la del destino.")
    )
    only_target = _parameter("target", _target_name(), _("Solo este destino; por omisión, todos."))
    badge = [window, target, metric]
    accepted = _answer(_("Encolada; con wait, su resultado."), {"oneOf": [ref("Accepted"), ref("Check")]})
    pending = _answer(_("Aceptada, aún sin terminar."), ref("Check"))
    ended, broker_down = _answer(_("Terminada."), ref("Check")), _answer(_("El broker no responde."), ref("Health"))
    state = {200: _ok(responses.State), 304: {"description": _("No ha cambiado desde ese ETag.")}}
    budget = _("El presupuesto de errores: fallos permitidos, fallos observados y cuándo se agota")
    svg, html, text = ({200: _answer(media, STRING, media)} for media in ("image/svg+xml", "text/html", "text/plain"))
    request_check = _get(_("Pide el estado del receptor"), {200: accepted, 202: pending}, [wait, target], 404, 409, 503)
    request_check["get"]["description"] = _(WAITING, waiters=WAITERS)
    return {
        "/status": request_check,
        "/status/{id}": _get(
            _("Devuelve el resultado de una consulta"), {200: ended, 202: pending}, [identifier], 404, 503
        ),
        "/health/live": _public(_("Indica si el proceso está vivo"), {200: _ok(responses.Health)}),
        "/health/ready": _public(
            _("Indica si el monitor puede aceptar consultas"), {200: _ok(responses.Health), 503: broker_down}
        ),
        "/api/state": _get(_("Todo lo que muestra el panel"), state),
        "/api/history": _get(
            _("La disponibilidad de cualquier tramo, hasta un año"),
            {200: _ok(responses.History)},
            [window, since, until, target],
            404,
            503,
        ),
        "/api/budget": _get(budget, {200: _ok(responses.Budget)}, [target, metric], 404, 503),
        "/api/checks": _get(
            _("Las últimas consultas"), {200: _ok(responses.Checks)}, [status, limit, target], 404, 503
        ),
        "/badge/availability.svg": _get(_("La disponibilidad como insignia"), svg, badge, 404, 503),
        "/badge/availability.json": _get(
            _("La disponibilidad para shields.io"), {200: _ok(responses.Shields)}, badge, 404, 503
        ),
        **_target_paths(second),
        **_run_paths(html),
        "/metrics": _get(_("Métricas para Prometheus"), text, [only_target], 404, 503),
        "/openapi.json": _get(_("Este documento"), {200: _answer("OpenAPI 3.1.", {"type": "object"})}),
        "/docs": _get(_("Este documento, para leer"), html, [language]),
        "/": _get(_("El panel"), html, [language]),
    }


def id_schema() -> Json:
    return {**STRING, "pattern": UUID_PATTERN, "description": _(ID_DESCRIPTION)}


def one_of(*values: str) -> Json:
    return {**STRING, "enum": list(values)}


def _target_name() -> Json:
    return {**STRING, "description": _("el nombre de un destino, o default")}


def _target_paths(second: Json) -> Json:
    most = targets_api.MOST_TARGETS
    filters = [
        _parameter("state", one_of(*TARGET_STATES), _("Solo los que están en este estado.")),
        _parameter("q", {**STRING, "description": _("un texto")}, _("Solo aquellos cuyo nombre contiene este texto.")),
        _parameter("limit", {**COUNT, "minimum": 1, "maximum": most}, _("Número máximo de resultados.")),
        _parameter("offset", {**COUNT, "maximum": most, "default": 0}, _("Número de resultados que se omiten.")),
    ]
    limit = {**COUNT, "minimum": 1, "maximum": KEPT, "default": targets_api.INCIDENTS}
    selection = [
        _parameter("target", _target_name(), _("Solo este destino; por omisión, todos.")),
        _parameter("from", second, _("Solo los que terminan desde esta hora; segundos desde 1970.")),
        _parameter("to", second, _("Solo los que empiezan antes de esta hora.")),
        _parameter("limit", limit, _("Número máximo de resultados.")),
    ]
    name = _parameter("name", _target_name(), _("El destino."), "path")
    token_text = _("El token del destino, si lo tiene y no va en la cabecera Authorization.")
    token = _parameter("token", {**STRING, "description": _("un texto")}, token_text)
    beat = _get(_("Anota un latido de un destino"), {200: _ok(responses.Beat)}, [name, token], 404, 503)["get"]
    return {
        "/heartbeat/{name}": {"get": beat, "post": beat},
        "/api/targets": _get(_("Los destinos y su estado"), {200: _ok(responses.Targets)}, filters, 503),
        "/api/targets/{name}": _get(
            _("Un destino, con sus incidentes"), {200: _ok(responses.Target)}, [name], 404, 503
        ),
        "/api/incidents": _get(
            _("Los incidentes, con MTTR y MTBF"), {200: _ok(responses.Incidents)}, selection, 404, 503
        ),
    }


def _run_paths(html: dict[int, Json]) -> Json:
    folder = {"type": "string", "pattern": f"^{FOLDER.pattern}$", "description": _("la carpeta de una ejecución")}
    one, other = (
        _parameter("a", folder, _("La primera ejecución.")),
        _parameter("b", folder, _("La segunda ejecución.")),
    )
    sides = [{**parameter, "required": True} for parameter in (one, other)]
    string = {**STRING, "description": _("un texto")}
    by_name = _parameter("name", string, _("La carpeta de la ejecución."), "path")
    inner = [_parameter(name, string, _("Una subcarpeta."), "path") for name in ("fault", "run")]
    by_id = _parameter("id", string, _("El id devuelto al iniciar la ejecución."), "path")
    flag = {"type": "integer", "minimum": 0, "maximum": 1}
    anyway = _parameter("anyway", flag, _("1: también con cargas distintas."))
    started = {202: _answer(_("Aceptada para su procesamiento."), ref("Started"))}
    of_kind = _parameter("kind", {"type": "string", "enum": ["load", "all"]}, _("all: también las de fallos."))
    compared = {200: _ok(responses.Comparison)}
    return {
        "/api/runs": {
            **_get(_("Las ejecuciones, y cómo va la iniciada desde el panel"), {200: _ok(responses.Runs)}, [of_kind]),
            **_post(_("Inicia una ejecución contra esta suite"), started, "Order"),
        },
        "/api/runs/{id}/stop": _post(
            _("Detiene la ejecución de forma ordenada, como Ctrl-C"), started, "Nothing", by_id
        ),
        "/api/comparison": _get(_("Compara dos ejecuciones"), compared, [*sides, anyway], 404, 409),
        "/runs/{name}/report.html": _get(_("El informe de una ejecución"), html, [by_name], 404),
        "/runs/{name}/faults.html": _get(_("La tabla de una ejecución con fallos"), html, [by_name], 404),
        "/runs/{name}/{fault}/{run}/report.html": _get(_("El informe de un fallo"), html, [by_name, *inner], 404),
    }


def _get(summary: str, answers: dict[int, Json], parameters: Sequence[Json] = (), *problems: int) -> Json:
    """Describe a GET operation. `problems` are its error codes besides 400, 401 and 403."""
    answers = {**{code: _problem(code) for code in (400, 401, 403, *problems)}, **answers}
    operation = {"summary": summary, "responses": {str(code): answers[code] for code in sorted(answers)}}
    return {"get": {**operation, "parameters": list(parameters)} if parameters else operation}


def _public(summary: str, answers: dict[int, Json]) -> Json:
    """Describe a GET that needs no token."""
    operation = _get(summary, answers)["get"]
    for code in ("401", "403"):
        del operation["responses"][code]
    return {"get": {**operation, "security": []}}


def _post(summary: str, answers: dict[int, Json], body: str, *parameters: Json) -> Json:
    operation = _get(summary, answers, parameters, 409, 413, 415)["get"]
    return {"post": {**operation, "requestBody": {"required": True, **_json(ref(body))}}}


def _parameter(name: str, schema: Json, text: str, where: str = "query") -> Json:
    return {"name": name, "in": where, "required": where == "path", "schema": schema, "description": text}


def _json(schema: Json, media: str = "application/json") -> Json:
    return {"content": {media: {"schema": schema}}}


def _answer(text: str, schema: Json, media: str = "application/json") -> Json:
    return {"description": text, **_json(schema, media)}


def _problem(code: int) -> Json:
    return _answer(_(PROBLEMS[code]), ref("Problem"), "application/problem+json")


def _ok(body: type) -> Json:
    return _answer(_(DESCRIPTIONS[body]), ref(body.__name__))


def kind(answer: Json) -> str:
    """Return the schema names of a response, or its media type if it has no named schema."""
    for media, content in answer.get("content", {}).items():
        schema = content["schema"]
        names = [option.get("$ref", "").rpartition("/")[2] for option in schema.get("oneOf", [schema])]
        return " | ".join(filter(None, names)) or media
    return ""
