"""Building blocks for the JSON schemas of the API."""

from typing import Any

from comun.i18n.language import _

Schema = dict[str, Any]

MICROSECONDS = "([0-2][0-9a-f]{2}|3([0-9a-d][0-9a-f]|e[0-7]))"  # 0 to 999, see comun/ids.py
UUID_PATTERN = f"^[0-9a-f]{{8}}-[0-9a-f]{{4}}-[78]{MICROSECONDS}-[89ab][0-9a-f]{{3}}-[0-9a-f]{{12}}$"
STRING: Schema = {"type": "string"}
COUNT: Schema = {"type": "integer", "minimum": 0}
NUMBER: Schema = {"type": "number"}
INSTANT: Schema = {"type": "string", "format": "date-time"}


def ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def id_schema() -> Schema:
    return {
        "type": "string",
        "pattern": UUID_PATTERN,
        "description": _("un UUID versión 7, o versión 8 si la consulta es de un destino con nombre"),
    }


def nullable(schema: Schema) -> Schema:
    return {"oneOf": [schema, {"type": "null"}]}


def array(items: Schema) -> Schema:
    return {"type": "array", "items": items}


def closed(text: str, optional: tuple[str, ...] = (), /, **properties: Schema) -> Schema:
    """Return the schema of an object with exactly these properties, all required except those in `optional`."""
    names = {name.rstrip("_"): schema for name, schema in properties.items()}
    required = [name for name in names if name not in optional]
    return {
        "type": "object",
        "description": text,
        "properties": names,
        "required": required,
        "additionalProperties": False,
    }


def one_of(*values: str) -> Schema:
    return {"type": "string", "enum": list(values)}
