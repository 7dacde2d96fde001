"""The suite's exception hierarchy."""

from collections.abc import Iterator
from contextlib import contextmanager

from comun.i18n.language import _, use_session_language


class SuiteError(Exception):
    """Base class of the suite's errors."""

    retry_after: int | None = None  # suggested seconds before a retry; None if the error is permanent


class ConfigurationError(SuiteError):
    """Raised when a setting is invalid. The message names the variable, its value and the allowed values."""


class AccessDenied(SuiteError):
    """Raised when a service answers only 401 or 403, so its availability cannot be measured."""


class MalformedMessage(SuiteError):
    """Raised when a message or an id is malformed. Retrying cannot help."""


class WrongResult(SuiteError):
    """Raised when a function of a role returns the wrong type. The message names both types, and no value."""

    def __init__(self, function: object, result: object, expected: str, shape: str = "{}") -> None:
        """`shape` shows where the wrong `result` is in the returned value, as in `([{}], …)`."""
        name = f"{type(result).__module__}.{type(result).__name__}".removeprefix("builtins.")
        super().__init__(f"{shape.format('None' if result is None else name)} ≠ {shape.format(expected)}")
        self.function = function

    def __reduce__(self) -> tuple[object, ...]:
        return TypeError, self.args  # a pool child sends its error to the worker, and a function may not pickle


class TaskMistake(SuiteError):
    """Raised when a role's task breaks a rule of the five hops. `function` is the task, in case it has returned."""

    def __init__(self, message: str, function: object = None) -> None:
        super().__init__(message)
        self.function = function

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), self.args  # as for WrongResult


class NothingSent(TaskMistake):
    """Raised when a role's task ends without sending its checks on."""


class WrongRoute(TaskMistake):
    """Raised when a role sends checks to a task that is not their next, or answers in place of the receptor."""


class StoreUnavailable(SuiteError):
    """Raised when the store or the broker is unreachable, times out or temporarily refuses writes."""

    retry_after = 2


class AcceptanceUncertain(StoreUnavailable):
    """Raised when an outbox write was not confirmed. The check was stored once or not at all."""

    def __init__(self, message: str, check_id: str) -> None:
        super().__init__(message)
        self.check_id = check_id


class Overloaded(SuiteError):
    """Raised when accepting another check would exceed the limit of checks in flight."""

    retry_after = 1


class WrongClock(SuiteError):
    """Raised when the system clock is outside the years 2020 to 2099. Callers retry, as in an outage."""

    retry_after = 5


class FilesUnavailable(SuiteError):
    """Raised when the log manager or the API cannot write its files (disk full, no permission)."""

    retry_after = 1


class FileUnwritable(FilesUnavailable):
    """Raised when the log manager cannot write one of its files until someone acts. `why` is in Spanish."""

    def __init__(self, path: object, why: str) -> None:
        super().__init__(path, why)
        self.path = str(path)
        self.why = why

    def __str__(self) -> str:
        return f"no se puede escribir: {self.path}: {self.why}"


@contextmanager
def exit_if_misconfigured() -> Iterator[None]:
    """For a launcher: turn a ConfigurationError into an exit with a message in the session's language."""
    with use_session_language():
        try:
            yield
        except ConfigurationError as exc:
            raise SystemExit(_("Configuración: {why}", why=exc)) from None
