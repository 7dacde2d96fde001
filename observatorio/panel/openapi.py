"""The OpenAPI description of the HTTP API, and helpers for rendering it at /docs."""

from collections.abc import Sequence
from functools import cache
from typing import Any

from comun.i18n.language import LANGUAGES, N_, _, current, use_language
from comun.messages import Status
from comun.middleware import MAX_WAITERS
from observatorio.counters.call_center import RECENT
from observatorio.panel import responses, targets_api
from observatorio.panel.history import WINDOW_PATTERN
from observatorio.panel.query import MAX_EPOCH_SECOND
from observatorio.panel.responses import DESCRIPTIONS, ID_DESCRIPTION, METRICS, TARGET_STATES, UUID_PATTERN
from observatorio.panel.runs import FOLDER
from observatorio.panel.schemas import build_components, build_ref
from observatorio.watch.targets.storage import MAX_INCIDENTS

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


def get_document() -> Json:
    """Return the OpenAPI document in the current language, cached per language."""
    return _build_document(current())


@cache
def _build_document(language: str) -> Json:
    with use_language(language):
        return describe_api()


def describe_api() -> Json:
    """Return the whole document, OpenAPI 3.1 (https://spec.openapis.org/oas/v3.1.1)."""
    return {
        "openapi": "3.1.0",
        "info": {
            "title": _("Monitor del experimento de disponibilidad"),
            "version": "1.13.0",
            "description": _(INTRODUCTION),
        },
        "servers": [{"url": "/"}],
        "security": [{"token": []}, {}],
        "paths": _describe_paths(),
        "components": {
            "schemas": build_components(),
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "description": _("MONITOR_TOKEN, si lo hay.")}
            },
        },
    }


def describe_allowed_values(schema: Json) -> str:
    """Describe the values that a parameter's schema allows."""
    if "enum" in schema:
        return ", ".join(schema["enum"])
    if "maximum" in schema:
        return _("{low} a {high}", low=schema["minimum"], high=schema["maximum"])
    return str(schema["description"])


def _describe_paths() -> Json:
    length = {"type": "string", "pattern": WINDOW_PATTERN, "default": "24h", "description": _(WINDOW)}
    window = _describe_parameter("window", length, _("Cuánto tiempo hasta ahora, un año como máximo."))
    second = {**COUNT, "maximum": MAX_EPOCH_SECOND}
    since = _describe_parameter(
        "from", second, _("Desde; segundos desde 1970. Por omisión, la longitud de window antes de to.")
    )
    until = _describe_parameter("to", second, _("Hasta, sin incluirlo; por omisión, ahora."))
    wait = _describe_parameter(
        "wait", {"type": "number", "minimum": 0, "maximum": 30}, _("Segundos que esperar la respuesta.")
    )
    limit_schema = {"type": "integer", "minimum": 1, "maximum": RECENT, "default": 20}
    limit = _describe_parameter("limit", limit_schema, _("Número máximo de resultados."))
    status = _describe_parameter(
        "status", build_enum_schema(*(member.name.lower() for member in Status)), _("Solo las de esta clase.")
    )
    identifier = _describe_parameter("id", build_id_schema(), _("El id de la consulta."), "path")
    languages = {**STRING, "examples": list(LANGUAGES), "description": _("el código ISO del español o del inglés")}
    language = _describe_parameter("lang", languages, _("El idioma; por omisión, el que prefiera el navegador."))
    target = _describe_parameter("target", _build_target_schema(), _("El destino; por omisión, el call center."))
    metric = _describe_parameter(
        "metric", build_enum_schema(*METRICS), _("service: la disponibilidad del monitor; reported: la del destino.")
    )
    only_target = _describe_parameter("target", _build_target_schema(), _("Solo este destino; por omisión, todos."))
    badge = [window, target, metric, language]
    accepted = _describe_response(
        _("Encolada; con wait, su resultado."), {"oneOf": [build_ref("Accepted"), build_ref("Check")]}
    )
    pending = _describe_response(_("Aceptada, aún sin terminar."), build_ref("Check"))
    ended = _describe_response(_("Terminada."), build_ref("Check"))
    broker_down = _describe_response(_("El broker no responde."), build_ref("Health"))
    state = {200: _describe_success(responses.State), 304: {"description": _("No ha cambiado desde ese ETag.")}}
    budget = _("El presupuesto de errores: fallos permitidos, fallos observados y cuándo se agota")
    svg, html, text = (
        {200: _describe_response(media, STRING, media)} for media in ("image/svg+xml", "text/html", "text/plain")
    )
    request_check = _describe_get(
        _("Pide el estado del receptor"), {200: accepted, 202: pending}, [wait, target], 404, 409, 503
    )
    request_check["get"]["description"] = _(WAITING, waiters=MAX_WAITERS)
    return {
        "/status": request_check,
        "/status/{id}": _describe_get(
            _("Devuelve el resultado de una consulta"), {200: ended, 202: pending}, [identifier], 404, 503
        ),
        "/health/live": _describe_public_get(
            _("Indica si el proceso está vivo"), {200: _describe_success(responses.Health)}
        ),
        "/health/ready": _describe_public_get(
            _("Indica si el monitor puede aceptar consultas"),
            {200: _describe_success(responses.Health), 503: broker_down},
        ),
        "/api/state": _describe_get(_("Todo lo que muestra el panel"), state),
        "/api/history": _describe_get(
            _("La disponibilidad de cualquier tramo, hasta un año"),
            {200: _describe_success(responses.History)},
            [window, since, until, target],
            404,
            503,
        ),
        "/api/budget": _describe_get(budget, {200: _describe_success(responses.Budget)}, [target, metric], 404, 503),
        "/api/checks": _describe_get(
            _("Las últimas consultas"), {200: _describe_success(responses.Checks)}, [status, limit, target], 404, 503
        ),
        "/badge/availability.svg": _describe_get(_("La disponibilidad como insignia"), svg, badge, 404, 503),
        "/badge/availability.json": _describe_get(
            _("La disponibilidad para shields.io"), {200: _describe_success(responses.Shields)}, badge, 404, 503
        ),
        **_describe_target_paths(second),
        **_describe_run_paths(html, languages),
        "/metrics": _describe_get(_("Métricas para Prometheus"), text, [only_target], 404, 503),
        "/openapi.json": _describe_get(
            _("Este documento"), {200: _describe_response("OpenAPI 3.1.", {"type": "object"})}
        ),
        "/docs": _describe_get(_("Este documento, para leer"), html, [language]),
        "/": _describe_get(_("El panel"), html, [language]),
    }


def build_id_schema() -> Json:
    return {**STRING, "pattern": UUID_PATTERN, "description": _(ID_DESCRIPTION)}


def build_enum_schema(*values: str) -> Json:
    return {**STRING, "enum": list(values)}


def _build_target_schema() -> Json:
    return {**STRING, "description": _("el nombre de un destino, o default")}


def _describe_target_paths(second: Json) -> Json:
    most = targets_api.MAX_PAGE_SIZE
    filters = [
        _describe_parameter("state", build_enum_schema(*TARGET_STATES), _("Solo los que están en este estado.")),
        _describe_parameter(
            "q", {**STRING, "description": _("un texto")}, _("Solo aquellos cuyo nombre contiene este texto.")
        ),
        _describe_parameter("limit", {**COUNT, "minimum": 1, "maximum": most}, _("Número máximo de resultados.")),
        _describe_parameter("only", build_enum_schema("named"), _("Deja fuera el call center.")),
        _describe_parameter(
            "offset", {**COUNT, "maximum": most, "default": 0}, _("Número de resultados que se omiten.")
        ),
    ]
    limit = {**COUNT, "minimum": 1, "maximum": MAX_INCIDENTS, "default": targets_api.INCIDENTS}
    selection = [
        _describe_parameter("target", _build_target_schema(), _("Solo este destino; por omisión, todos.")),
        _describe_parameter("from", second, _("Solo los que terminan desde esta hora; segundos desde 1970.")),
        _describe_parameter("to", second, _("Solo los que empiezan antes de esta hora.")),
        _describe_parameter("limit", limit, _("Número máximo de resultados.")),
    ]
    name = _describe_parameter("name", _build_target_schema(), _("El destino."), "path")
    token_text = _("El token del destino, si lo tiene y no va en la cabecera Authorization.")
    token = _describe_parameter("token", {**STRING, "description": _("un texto")}, token_text)
    run_text = _("Identifica una ejecución, para emparejar su comienzo y su final cuando varias se solapan.")
    run = _describe_parameter("rid", {**STRING, "description": _("un texto")}, run_text)
    beat = _describe_get(
        _("Anota un latido de un destino"), {200: _describe_success(responses.Beat)}, [name, token, run], 404, 503
    )["get"]
    forms = {"type": "string", "pattern": "^(start|fail|log|-?[0-9]{1,10})$", "description": "start, fail, log, 0, 1…"}
    report = _describe_parameter("report", forms, _("Lo que informa el trabajo, o su código de salida."), "path")
    reported = _describe_get(
        _("Anota el comienzo o el resultado de un trabajo"),
        {200: _describe_success(responses.Beat)},
        [name, report, token, run],
        404,
        503,
    )["get"]
    return {
        "/heartbeat/{name}": {"get": beat, "post": beat},
        "/heartbeat/{name}/{report}": {"get": reported, "post": reported},
        "/api/targets": _describe_get(
            _("Los destinos y su estado"), {200: _describe_success(responses.Targets)}, filters, 503
        ),
        "/api/targets/{name}": _describe_get(
            _("Un destino, con sus incidentes"), {200: _describe_success(responses.Target)}, [name], 404, 503
        ),
        "/api/incidents": _describe_get(
            _("Los incidentes, con MTTR y MTBF"), {200: _describe_success(responses.Incidents)}, selection, 404, 503
        ),
    }


def _describe_run_paths(html: dict[int, Json], languages: Json) -> Json:
    folder = {"type": "string", "pattern": f"^{FOLDER.pattern}$", "description": _("la carpeta de una ejecución")}
    first = _describe_parameter("a", folder, _("La primera ejecución."))
    second = _describe_parameter("b", folder, _("La segunda ejecución."))
    sides = [{**parameter, "required": True} for parameter in (first, second)]
    string = {**STRING, "description": _("un texto")}
    by_name = _describe_parameter("name", string, _("La carpeta de la ejecución."), "path")
    language = _describe_parameter("lang", languages, _("El idioma; por omisión, aquel en que se escribió."))
    inner = [_describe_parameter(name, string, _("Una subcarpeta."), "path") for name in ("fault", "run")]
    by_id = _describe_parameter("id", string, _("El id devuelto al iniciar la ejecución."), "path")
    flag = {"type": "integer", "minimum": 0, "maximum": 1}
    anyway = _describe_parameter("anyway", flag, _("1: también con cargas distintas."))
    started = {202: _describe_response(_("Aceptada para su procesamiento."), build_ref("Started"))}
    of_kind = _describe_parameter("kind", {"type": "string", "enum": ["load", "all"]}, _("all: también las de fallos."))
    compared = {200: _describe_success(responses.Comparison)}
    return {
        "/api/runs": {
            **_describe_get(
                _("Las ejecuciones, y cómo va la iniciada desde el panel"),
                {200: _describe_success(responses.Runs)},
                [of_kind],
            ),
            **_describe_post(_("Inicia una ejecución contra esta suite"), started, "Order"),
        },
        "/api/runs/{id}/stop": _describe_post(
            _("Detiene la ejecución de forma ordenada, como Ctrl-C"), started, "Nothing", by_id
        ),
        "/api/comparison": _describe_get(_("Compara dos ejecuciones"), compared, [*sides, anyway], 404, 409),
        "/runs/{name}/report.html": _describe_get(
            _("El informe de una ejecución"), html, [by_name, language], 404, 409
        ),
        "/runs/{name}/faults.html": _describe_get(
            _("La tabla de una ejecución con fallos"), html, [by_name, language], 404
        ),
        "/runs/{name}/{fault}/{run}/report.html": _describe_get(
            _("El informe de un fallo"), html, [by_name, *inner, language], 404, 409
        ),
    }


def _describe_get(
    summary: str, responses_by_code: dict[int, Json], parameters: Sequence[Json] = (), *problems: int
) -> Json:
    """Describe a GET operation. `problems` are its error codes besides 400, 401 and 403."""
    responses_by_code = {**{code: _describe_problem(code) for code in (400, 401, 403, *problems)}, **responses_by_code}
    operation = {
        "summary": summary,
        "responses": {str(code): responses_by_code[code] for code in sorted(responses_by_code)},
    }
    return {"get": {**operation, "parameters": list(parameters)} if parameters else operation}


def _describe_public_get(summary: str, responses_by_code: dict[int, Json]) -> Json:
    """Describe a GET that needs no token."""
    operation = _describe_get(summary, responses_by_code)["get"]
    for code in ("401", "403"):
        del operation["responses"][code]
    return {"get": {**operation, "security": []}}


def _describe_post(summary: str, responses_by_code: dict[int, Json], body: str, *parameters: Json) -> Json:
    operation = _describe_get(summary, responses_by_code, parameters, 409, 413, 415)["get"]
    return {"post": {**operation, "requestBody": {"required": True, **_describe_content(build_ref(body))}}}


def _describe_parameter(name: str, schema: Json, text: str, where: str = "query") -> Json:
    return {"name": name, "in": where, "required": where == "path", "schema": schema, "description": text}


def _describe_content(schema: Json, media: str = "application/json") -> Json:
    return {"content": {media: {"schema": schema}}}


def _describe_response(text: str, schema: Json, media: str = "application/json") -> Json:
    return {"description": text, **_describe_content(schema, media)}


def _describe_problem(code: int) -> Json:
    return _describe_response(_(PROBLEMS[code]), build_ref("Problem"), "application/problem+json")


def _describe_success(body: type) -> Json:
    return _describe_response(_(DESCRIPTIONS[body]), build_ref(body.__name__))


def name_response_type(answer: Json) -> str:
    """Return the schema names of a response, or its media type if it has no named schema."""
    for media, content in answer.get("content", {}).items():
        schema = content["schema"]
        names = [option.get("$ref", "").rpartition("/")[2] for option in schema.get("oneOf", [schema])]
        return " | ".join(filter(None, names)) or media
    return ""
