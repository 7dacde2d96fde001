"""The base model of the experiment file's tables."""

from pydantic import BaseModel, ConfigDict

from comun.i18n.language import _

Scalar = str | int | float | bool


class Table(BaseModel):
    """Base class of the file's tables. Unknown keys are rejected."""

    model_config = ConfigDict(extra="forbid", frozen=True, use_attribute_docstrings=True)

    def _one_of(self, *names: str) -> None:
        if sum(bool(getattr(self, name)) for name in names) != 1:
            raise ValueError(_("hace falta una de estas claves, y solo una: {names}", names=", ".join(names)))
