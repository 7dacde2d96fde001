"""Annotations for the fields of JSON bodies. They constrain the generated schema without importing pydantic."""

from collections.abc import Callable
from typing import Annotated, Any


class Keywords:
    """JSON Schema keywords to add to a field's schema, as in `Annotated[int, Keywords(minimum=0)]`."""

    def __init__(self, **keywords: object) -> None:
        self._keywords = {name: list(value) if isinstance(value, tuple) else value for name, value in keywords.items()}

    def __get_pydantic_json_schema__(self, schema: Any, generate: Callable[[Any], dict[str, Any]]) -> dict[str, Any]:
        return {**generate(schema), **self._keywords}


Count = Annotated[int, Keywords(minimum=0)]
Amount = Annotated[float, Keywords(minimum=0)]
Ratio = Annotated[float, Keywords(minimum=0, maximum=1)]
