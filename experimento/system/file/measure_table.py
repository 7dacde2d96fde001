"""The `[[measure]]` table of an experiment file: a value that the system records itself."""

import re
from typing import Literal, Self

from pydantic import field_validator, model_validator

from comun.i18n.language import _
from comun.inputs.typed_file import Table
from experimento.sources.values import UNITS
from experimento.stats.metrics import Metric
from experimento.system.file.values import Command, Expression

_NAME = re.compile(r"[a-z][a-z_]{0,63}")  # as a requirement can spell it
_SOURCES = ("log", "command", "sql")


class Measure(Table):
    """A time, or a yes or a no, that the system records: in one of `log`, `command` and `sql`."""

    name: str
    """Name in requirements, as in `NAME_p95<100ms` or `NAME>=99%`: lowercase letters and `_`."""
    log: str = ""
    """The file in which the system logs the values."""
    command: Command = ""
    """Instead of `log`: a shell command that keeps printing it, or that prints it and exits."""
    sql: str = ""
    """Instead of `log`: a query with a row for each value, in its column `value`."""
    database: str = ""
    """For `sql`: SQLAlchemy database URL."""
    line: Expression = ""
    """Regular expression for the line of a value, which is its group `value`.

    Optional for a `command` that exits: each line is then a value.
    """
    unit: str = ""
    """The unit of time of the values, such as `ms`. Without it, each value is a yes or a no."""
    decimal: Literal["", ".", ","] = ""
    """The decimal mark, if the values do not show whether `1,250` is 1.25 or 1250."""

    @field_validator("name")
    @classmethod
    def _is_free_name(cls, name: str) -> str:
        if not _NAME.fullmatch(name):
            raise ValueError(_("use solo letras minúsculas de la a a la z y «_», como fallback_time"))
        if name in Metric:
            raise ValueError(_("«{name}» ya es el nombre de otra medida o de un salto", name=name))
        return name

    @field_validator("unit")
    @classmethod
    def _is_unit_of_time(cls, unit: str) -> str:
        if unit and unit.lower() not in UNITS:
            message = _(
                "debe ser una unidad de tiempo ({units}); para un sí o un no, quítela", units="ns, us, ms, s, min"
            )
            raise ValueError(message)
        return unit.lower()

    @model_validator(mode="after")
    def _is_readable(self) -> Self:
        self._one_of(*_SOURCES)
        for key, needed_key in (("log", "line"), ("sql", "database"), ("database", "sql"), ("decimal", "unit")):
            if getattr(self, key) and not getattr(self, needed_key):
                raise ValueError(_("«{one}» necesita «{other}»", one=key, other=needed_key))
        if self.sql and self.line:
            raise ValueError(_("con «sql» cuenta la columna «value»: quite «line»"))
        if self.line and "value" not in re.compile(self.line).groupindex:
            raise ValueError(_("«line» necesita un grupo «value», como line = 'tardó (?P<value>\\S+) ms'"))
        return self

    @property
    def source(self) -> str:
        """The key through which the values are read."""
        return next(key for key in _SOURCES if getattr(self, key))
