"""Generate a starter experiment file for `init`. Comments in the output mark the guessed values."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from comun.http.conditions import join_pointer, parse_json
from comun.i18n.language import _
from comun.installation import accounting_install_command
from experimento.system.file.success_flags import find_error_key, find_success_flags

_METHODS = ("post", "put", "get")  # in order of preference
_OUTCOME_FIELDS = ("ok", "success", "status", "state", "result", "healthy", "error", "estado", "resultado")
_MAX_WORD = 12  # letters; a longer value may be a token
_MAX_DEPTH = 5  # maximum schema nesting


class Operation(NamedTuple):
    """An operation from the application's OpenAPI document."""

    method: str
    path: str
    body: Any = None
    status: int = 200
    pointer: str = ""  # guessed JSON pointer to the request id
    where: Mapping[str, bool] = {}  # the booleans of the response that mean success


class RunningWorker(NamedTuple):
    """A running worker: the `[[process]]` key and value that locate it, and its journal directory, if any."""

    key: str  # `pid_file` or `command`
    value: str
    journals: str = ""
    names_ids: bool = False  # CELERY_ACCOUNTING_ID is set


def pick_operation(document: Mapping[str, Any]) -> Operation | None:
    """Return the first operation without path parameters, preferring POST, then PUT, then GET."""
    paths = document.get("paths") or {}
    for method in _METHODS:
        for path, methods in paths.items():
            if method in methods and "{" not in path:
                return _read_operation(document, method, path, methods[method])
    return None


def _read_operation(document: Mapping[str, Any], method: str, path: str, description: Mapping[str, Any]) -> Operation:
    code = next((code for code in description.get("responses", {}) if code.startswith("2")), "200")
    response_schema = _get_json_schema(document, description.get("responses", {}).get(code))
    names = [name for name in response_schema.get("properties", {}) if name == "id" or name.endswith(("_id", "Id"))]
    request_schema = _get_json_schema(document, description.get("requestBody"))
    pointer = f"/{min(names, key=len)}" if names else ""
    body = _make_example(document, request_schema) if request_schema else None
    where = find_success_flags(_sketch_response(document, response_schema), is_deferred=code == "202")
    return Operation(method.upper(), path, body, int(code), pointer, where)


def _sketch_response(document: Mapping[str, Any], schema: Mapping[str, Any], depth: int = _MAX_DEPTH) -> Any:
    """Return the objects and booleans that every response has. A boolean is false unless its name means success."""
    schema = _resolve_reference(document, schema)
    fields: dict[str, Any] = {}
    for name, inner in schema.get("properties", {}).items() if depth else ():
        if name not in schema.get("required", ()) and "default" not in inner:
            continue
        if inner.get("type") == "boolean":
            fields[name] = find_success_flags({name: True}).get(f"/{name}", False)
        else:
            fields[name] = _sketch_response(document, inner, depth - 1)
    return fields


def _get_json_schema(document: Mapping[str, Any], part: Mapping[str, Any] | None) -> Mapping[str, Any]:
    content = (part or {}).get("content") or {}
    return _resolve_reference(document, (content.get("application/json") or {}).get("schema") or {})


def _resolve_reference(document: Mapping[str, Any], schema: Mapping[str, Any]) -> Mapping[str, Any]:
    node: Any = document
    for step in schema.get("$ref", "").split("/")[1:]:
        node = node.get(step, {})
    return node if "$ref" in schema else schema


def _make_example(document: Mapping[str, Any], schema: Mapping[str, Any], depth: int = _MAX_DEPTH) -> Any:
    """Return a value that satisfies a schema, preferring the schema's own example or default."""
    schema = _resolve_reference(document, schema)
    for key in ("example", "default", "const"):
        if key in schema:
            return schema[key]
    for key in ("examples", "enum"):
        if schema.get(key):
            return schema[key][0]
    if schema.get("anyOf") and depth:
        return _make_example(document, schema["anyOf"][0], depth - 1)
    if "properties" in schema and depth:
        parts = schema["properties"].items()
        return {name: _make_example(document, inner, depth - 1) for name, inner in parts}
    return {"integer": 1, "number": 1, "boolean": True, "array": [], "object": {}}.get(schema.get("type", ""), "x")


def render_starter_file(
    name: str,
    url: str,
    broker: str,
    operation: Operation | None,
    workers: Sequence[RunningWorker],
    *,
    transport_options: Mapping[str, Any] | None = None,
    env_file: str = "",
) -> str:
    """Return the text of the file. `broker` is written verbatim, so it may be a `${VARIABLE}`."""
    app = [f"broker = {format_toml_value(broker)}"]
    app += [f"transport_options = {format_toml_value(dict(transport_options))}"] if transport_options else []
    header = [
        _("# Este archivo lo escribió la orden «init». La orden «check» lo comprueba con una petición."),
        f"name = {format_toml_value(name)}",
    ]
    if env_file:
        header.append(f"env_file = {format_toml_value(env_file)}")
    return "\n".join([*header, *_iter_lines(url, app, operation, workers)]) + "\n"


def _iter_lines(
    url: str, app: list[str], operation: Operation | None, workers: Sequence[RunningWorker]
) -> Iterator[str]:
    yield from ("", "[put]")
    if operation is None:
        yield _("# Supuesto: la aplicación no describe su API (no tiene /openapi.json).")
        yield f"url = {format_toml_value(url)}"
    else:
        yield f"method = {format_toml_value(operation.method)}"
        yield f"url = {format_toml_value(url.rstrip('/') + operation.path)}"
        if operation.body is not None:
            yield _("# Supuesto: un cuerpo que su esquema admite.")
            yield f"body = {format_toml_value(operation.body)}"
    yield from ("", "[request]")
    if operation and operation.pointer:
        yield f"status = [{operation.status}]"
        yield _("# Supuesto, por el nombre: dónde está en la respuesta el id de la petición.")
        yield f"id = {{ json = {format_toml_value(operation.pointer)} }}"
    else:
        yield _("# Pendiente: indicar dónde está el id de la petición en la respuesta.")
        yield 'id = { json = "/id" }'
    if operation and operation.where:
        yield _("# Supuesto, por el nombre: lo que dice una respuesta cuando la petición tiene éxito.")
        yield f"where = {format_toml_value(operation.where)}"
    yield from _iter_worker_lines(app, workers)
    yield ""
    yield _("# Un testigo confirma que una petición tuvo efecto; sin testigo, basta con que terminen sus tareas.")
    yield from (
        "# [[witness]]",
        "# sql = \"SELECT id FROM orders WHERE state = 'shipped'\"",
        '# database = "sqlite:///…"',
    )
    yield from ("", "[require]", 'that = ["service>=99%", "lost==0"]')


def _iter_worker_lines(app: list[str], workers: Sequence[RunningWorker]) -> Iterator[str]:
    journals = next((worker.journals for worker in workers if worker.journals), "")
    yield ""
    if journals:
        yield from ("[app]", *app, f"journals = {format_toml_value(journals)}")
        if not any(worker.names_ids for worker in workers):
            yield _("# Si el id de la respuesta es el primer argumento de la primera tarea, todos sus procesos llevan")
            yield "# CELERY_ACCOUNTING_ID=0"
    elif workers:
        yield _("# Los trabajadores no llevan diario. Con él se sabe qué fue de cada petición (docs/es/accounting.md):")
        yield f"# {accounting_install_command()}"
        yield "# CELERY_LOADER=celery_accounting.loader:Loader"
        yield from (f"# {line}" for line in ("[app]", *app))
    for number, worker in enumerate(workers, 1):
        yield from ("", "[[process]]", f'name = "worker{number if number > 1 else ""}"')
        yield f"{worker.key} = {format_toml_value(worker.value)}"
        yield _('# Pendiente: el comando que lo reinicia tras un fallo, si no se reinicia solo: start = "…"')


def suggest_where(body: bytes) -> str:
    """Return a value for `where` from a field of a JSON response that seems to state success; "" if none does."""
    document = parse_json(body)
    if flags := find_success_flags(document):
        return format_toml_value(flags)
    if not isinstance(document, dict):
        return ""
    if mark := find_error_key(document):
        return f"{{ {format_condition(join_pointer('', mark[0]), mark[1])} }}"
    for name, value in document.items():
        if name.lower() in _OUTCOME_FIELDS and is_plain_word(value):
            return format_toml_value({f"/{name}": value})
    return ""


def format_condition(pointer: str, value: Any) -> str:
    """Return one condition of `where`, such as `"/ok" = true`."""
    return f"{format_toml_key(pointer)} = {format_toml_value(value)}"


def is_plain_word(value: object) -> bool:
    """Return whether a value is one short word, such as a state, and so may be shown."""
    return isinstance(value, str) and value.isalpha() and len(value) <= _MAX_WORD


def format_toml_value(value: Any, *, prefers_literal: bool = False) -> str:
    """Format a value as TOML. Nulls are omitted because TOML has none, and a lone surrogate becomes `?`.

    With `prefers_literal`, a text with quotes or backslashes is a literal string where that is possible.
    """
    import tomlkit  # noqa: PLC0415 most commands write no TOML

    format_inner = partial(format_toml_value, prefers_literal=prefers_literal)
    if isinstance(value, dict):  # `tomlkit` would write no spaces inside the braces
        pairs = (f"{format_toml_key(key)} = {format_inner(inner)}" for key, inner in value.items() if inner is not None)
        return f"{{ {', '.join(pairs)} }}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(format_inner(inner) for inner in value if inner is not None)}]"
    item = tomlkit.item(value)
    is_printable = isinstance(value, str) and value.replace("\n", "").isprintable()
    if prefers_literal and is_printable and re.search(r'["\\]', value):
        with suppress(ValueError):  # it has three apostrophes in a row
            item = tomlkit.string(value, literal=True, multiline="'" in value or "\n" in value)
    return str(item.as_string()).encode(errors="replace").decode()


def format_toml_key(name: str) -> str:
    """Return a key, in quotes if TOML needs them."""
    import tomlkit  # noqa: PLC0415 most commands write no TOML

    return tomlkit.key(name).as_string().encode(errors="replace").decode()
