"""Validate JSON against a shape made of plain types, lists and dicts. New code uses `models` and `validation`."""

from typing import Any, get_args

from typing_extensions import TypedDict

from experimento.runs.validation import Integer, Number, Text, WrongShape, validate

__all__ = ["NUMBER", "WrongShape", "check_shape", "to_model"]

NUMBER = int | float

_SCALARS: dict[object, Any] = {int: Integer, float: Number, str: Text}


def check_shape(found: Any, shape: Any, name: str = "") -> None:
    """Raise WrongShape, naming the first value in `found` that does not match `shape`."""
    validate(found, to_model(shape), name)


def to_model(shape: Any) -> Any:
    """Convert a shape to a type that `validate` accepts.

    A shape is a type, a list with the shape of all its items, or a dict with the shapes of its optional keys.
    The key `str` stands for every other key.
    """
    if isinstance(shape, dict):
        fields = {key: to_model(inner) for key, inner in shape.items()}
        others = fields.pop(str, Any)
        return TypedDict("Shape", fields, total=False, extra_items=others)  # type: ignore[operator]
    if isinstance(shape, list):
        return list[to_model(shape[0])]  # type: ignore[misc]
    # `float` accepts integers too. Without a union, an error's location ends with the field's name.
    members = get_args(shape) or (shape,)
    model, *alternatives = (_SCALARS.get(kind, kind) for kind in members if kind is not int or float not in members)
    for alternative in alternatives:
        model |= alternative
    return model
