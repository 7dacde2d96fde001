"""Generate the OpenAPI components (JSON Schema 2020-12) from the types in `responses`."""

from functools import cache
from typing import Any

from comun.i18n.language import _
from observatorio.panel.responses import DESCRIPTIONS

Schema = dict[str, Any]
_PREFIX = "#/components/schemas/"


def build_components() -> dict[str, Schema]:
    """Return the schema of each body by name, with its description in the current language."""
    descriptions = {_get_component_name(body.__name__): text for body, text in DESCRIPTIONS.items()}
    return {
        name: _finish_schema({**schema, "description": descriptions.get(name, "")})
        for name, schema in _generate_schemas().items()
    }


def build_ref(name: str) -> Schema:
    return {"$ref": f"{_PREFIX}{name}"}


@cache
def _generate_schemas() -> dict[str, Schema]:
    from pydantic import TypeAdapter  # noqa: PLC0415 an API process loads it only if someone reads the document

    adapters: list[Any] = [(body, "serialization", TypeAdapter(body)) for body in DESCRIPTIONS]
    _roots, document = TypeAdapter.json_schemas(adapters, ref_template=_PREFIX + "{model}")
    return {_get_component_name(name): schema for name, schema in document["$defs"].items()}


def _get_component_name(class_name: str) -> str:
    return class_name.removesuffix("Json")  # the suffix only tells `CauseJson`, for example, from `Cause`


def _finish_schema(schema: Schema) -> Schema:
    """Drop pydantic's titles, translate descriptions and close objects, at every depth."""
    result = {keyword: value for keyword, value in schema.items() if keyword != "title"}
    if "properties" in schema:
        result["properties"] = {name: _finish_schema(inner) for name, inner in schema["properties"].items()}
        result["additionalProperties"] = False
    if "anyOf" in schema:
        result["anyOf"] = [_finish_schema(inner) for inner in schema["anyOf"]]
    if "items" in schema:
        result["items"] = _finish_schema(schema["items"])
    if "$ref" in schema:
        result["$ref"] = _get_component_name(schema["$ref"])
    if schema.get("description"):
        result["description"] = _(schema["description"])
    return result
