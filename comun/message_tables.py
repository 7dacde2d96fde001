"""The columns of the tables in `messages.py`. Each table is an Enum, whose members are its rows."""

from enum import Enum, IntEnum
from typing import Self

from comun.errors import ConfigurationError
from comun.i18n.language import _


class StatusTable(IntEnum):
    """A number, and its Spanish text in the log files, the store and `GET /status`. Translate it for display."""

    text: str

    def __new__(cls, value: int, text: str = "") -> Self:
        member = int.__new__(cls, value)
        member._value_ = value
        member.text = text
        return member


class HopTable(IntEnum):
    """A number, and the Spanish component and message of its line in `logs.txt`."""

    component: str
    _line: str

    def __new__(cls, value: int, component: str = "", line: str = "") -> Self:
        member = int.__new__(cls, value)
        member._value_ = value
        member.component = component
        member._line = line
        return member

    def message(self, status: StatusTable | None = None) -> str:
        """Return the text of the log line. Only RECEIVED needs `status`."""
        try:
            return self._line.format(status=status.text if status is not None else "")
        except (LookupError, ValueError) as exc:  # after an edit
            why = _("comun/messages.py: entre llaves, el texto de {hop} solo admite «status»", hop=self.name)
            raise ConfigurationError(why) from exc

    def describe(self, status: StatusTable) -> str:
        """Return `message` for display, in the current language if it has a translation."""
        return _(self._line, status=_(status.text))


class RoleTable(Enum):
    """A process's id, the module that defines its `app` or `celery`, and its Spanish title."""

    def __init__(self, id_: str, module: str, title: str) -> None:
        self.id = id_
        self.module = module
        self.title = title
