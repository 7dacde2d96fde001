"""The base model of the experiment file's tables."""

from comun.inputs.typed_file import Scalar, Table

__all__ = ["Scalar", "Table"]
