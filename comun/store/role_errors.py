"""The latest error of each role, and its cure. `status`, the panel, `up` and the verdict share both."""

import errno
import json
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

import redis

from comun import store
from comun.i18n.language import N_, _
from comun.installation import rename_command, shell_join
from comun.messages import Role
from comun.reasons import DAMAGED, LOCKED, WORDS
from comun.store import entries
from comun.store.service_states import ServiceReport
from comun.text import clean

KEYS = {role: store.ROLE_ERRORS + role.id for role in Role}
LIFETIME = 86_400  # seconds for which an error is shown, if nothing shows that it was fixed
STUCK_SECONDS = 5  # half of what `up` waits before it kills a hung worker
NULL_BYTES = "cannot contain null bytes"  # in Python's error for a module in UTF-16
_NOT_UTF8 = "SyntaxError: (unicode error) 'utf-8' codec"
_ROLES = {role.id: role for role in Role}
_MAX_DETAIL = 300  # characters


class ErrorKind(StrEnum):
    """What a role's code did, or what the role waits for."""

    RAISED = "raised"  # an exception; a worker keeps the message as a dead letter
    WRONG_RESULT = "wrong_result"  # a function returned the wrong type; the message is a dead letter too
    WRONG_ANSWER = "wrong_answer"  # likewise, but the check was answered as unavailable
    STUCK = "stuck"  # one call has not returned for STUCK_SECONDS
    START = "start"  # it could not be imported
    NOT_RELOADED = "not_reloaded"  # a saved file does not compile, so `up --reload` keeps the earlier code
    DROPPED = "dropped"  # a relay has got many checks, and has passed on none
    NOT_REGISTERED = "not_registered"  # its launcher does not register its tasks
    REGISTERED_TWICE = "registered_twice"  # Celery keeps only one task of a name
    SERIAL = "serial"  # checks wait for a slow function that answers one at a time
    UNWRITABLE = "unwritable"  # the log manager cannot write the file in `places`
    WAITING = "waiting"  # it retries something else without end, such as a timestamp from a wrong clock


WAITS = (ErrorKind.UNWRITABLE, ErrorKind.WAITING)  # the role goes on by itself once the cause is gone

_WRONG_TYPE = N_("{role} falla porque la función de {place} devuelve un tipo incorrecto: {detail}")
_TEXTS = {
    ErrorKind.RAISED: N_("{role} falla en {place}: {detail}"),
    ErrorKind.WRONG_RESULT: _WRONG_TYPE,
    ErrorKind.WRONG_ANSWER: _WRONG_TYPE,
    ErrorKind.STUCK: N_("{role} no avanza en {place}. Busque allí un bucle sin fin o una espera larga."),
    ErrorKind.NOT_RELOADED: N_("{role} sigue con el código anterior por un error en {place}: {detail}"),
    ErrorKind.DROPPED: N_("{role} no reenvía ninguna consulta, porque la función de {place} las descarta todas."),
    ErrorKind.NOT_REGISTERED: N_("{role} no tiene sus tareas, porque {place} no llama a register()."),
    ErrorKind.REGISTERED_TWICE: N_("{role} registra su tarea por segunda vez en {place}. Deje un solo register()."),
    ErrorKind.SERIAL: N_(
        "{role} no da abasto: la función de {place} tarda {detail} y atiende las consultas de una en una. "
        "Si admite varios hilos, añada concurrency=64 a register()."
    ),
    ErrorKind.START: N_("{role} no arranca por un error en {place}: {detail}"),
    ErrorKind.UNWRITABLE: N_("{role} no puede escribir en {place} ({detail}). Las consultas esperan, y no se pierden."),
    ErrorKind.WAITING: N_("{role} no avanza, y lo seguirá intentando ({detail})."),
}
_TEXTS_WITHOUT_SERVICE = {  # the errors that a call to a missing service can cause
    ErrorKind.RAISED: N_("{role} falla en {place}, quizá solo porque le faltó un servicio: {detail}"),
    ErrorKind.STUCK: N_("{role} espera en {place}, quizá solo porque le faltó un servicio."),
}


class ImportCure(NamedTuple):
    """How to make a missing module importable: with another `statement`, or else with a `command` that installs it."""

    module: str
    statement: str = ""
    environment: str = ""  # the folder of the Python environment that runs the role
    command: str = ""

    def describe(self) -> str:
        if self.statement:
            text = N_("Para que «{module}» se importe desde cualquier carpeta, escriba en esa línea: {statement}")
            return _(text, module=self.module, statement=self.statement)
        return _(
            "La suite se ejecuta en el entorno {environment}, que no tiene «{module}». "
            "Si es un paquete, instálelo allí con: {command}",
            environment=self.environment,
            module=self.module,
            command=self.command,
        )


class RoleError(NamedTuple):
    """An error in a role's code. Times are epoch seconds."""

    role: str
    kind: ErrorKind
    detail: str  # such as `NameError: name 'random' is not defined`, without secrets
    places: Sequence[str]  # its `file:line`, and then its caller's
    at: float
    loaded: float  # when the process loaded its code
    import_cure: ImportCure | None = None

    def to_json(self) -> dict[str, Any]:
        """Return the fields that `parse_error` reads."""
        return {**self._asdict(), "import_cure": self.import_cure and self.import_cure._asdict()}

    def describe(self, services: Sequence[ServiceReport] = ()) -> str:
        place, *callers = self.places or ["?"]
        if callers:
            place = _("{place} (llamado desde {caller})", place=place, caller=callers[0])
        detail = _(self.detail) if self.kind is ErrorKind.UNWRITABLE else self.detail  # a text of `comun.reasons`
        texts = _TEXTS_WITHOUT_SERVICE if self.may_be_due_to(services) else _TEXTS
        return _(texts[self.kind], role=_(_ROLES[self.role].title), place=place, detail=detail)

    def may_be_due_to(self, services: Sequence[ServiceReport]) -> bool:
        """Return whether one of these services may be the cause. The suite does not know which code calls them."""
        was_missing = any(not service.is_ready or service.had_outage_near(self.at) for service in services)
        return was_missing and self.kind in _TEXTS_WITHOUT_SERVICE and not self.import_cure

    @property
    def is_lasting(self) -> bool:
        """Whether it is a state that holds until it is removed, and not an event at the time `at`."""
        events = (ErrorKind.RAISED, ErrorKind.WRONG_RESULT, ErrorKind.WRONG_ANSWER, ErrorKind.DROPPED, ErrorKind.SERIAL)
        return self.kind not in events

    @property
    def blocks_checks(self) -> bool:
        """Whether accepted checks may not end because of it."""
        answering = (ErrorKind.WRONG_ANSWER, ErrorKind.NOT_RELOADED, ErrorKind.REGISTERED_TWICE, ErrorKind.SERIAL)
        return self.kind not in answering and self.role != Role.API.id

    @property
    def leaves_dead_letters(self) -> bool:
        return self.kind in (ErrorKind.RAISED, ErrorKind.WRONG_RESULT) and self.role != Role.API.id


def describe_services(services: Sequence[ServiceReport], errors: Sequence[RoleError]) -> list[str]:
    """Return a message for each service that is not ready, or whose outage may have caused one of the errors."""
    return [
        service.describe()
        for service in services
        if not service.is_ready or any(error.may_be_due_to([service]) for error in errors)
    ]


def describe_errors(
    errors: Sequence[RoleError], supervised: Collection[str], services: Sequence[ServiceReport] = ()
) -> list[str]:
    """Return a message for each missing service, each error and its cure. `supervised` are the processes of `up`."""
    messages = describe_services(services, errors)
    for error in errors:
        if error.may_be_due_to(services):
            messages.append(error.describe(services))
            continue
        if error.kind in WAITS:  # they need no restart, and only a file has a path
            messages += [error.describe(), *(_describe_file_cure(Path(path), error.detail) for path in error.places)]
            continue
        messages += [error.describe(), *_describe_cure(error, is_supervised=error.role in supervised)]
        may_stop_api = error.role == Role.MONITOR.id and error.kind in (ErrorKind.START, ErrorKind.STUCK)
        if may_stop_api and Role.API.id in supervised:
            messages.append(
                _("La API carga el mismo código. Si no responde, reiníciela con: python -m experimento restart api")
            )
    if any(error.leaves_dead_letters for error in errors):
        messages.append(
            _("Después, reenvíe los mensajes que fallaron con: python -m experimento dead-letters --resend")
        )
    return messages


def _describe_cure(error: RoleError, *, is_supervised: bool) -> list[str]:
    if error.kind is ErrorKind.NOT_RELOADED:
        return [_("Corrija el archivo y guárdelo de nuevo.")]
    if error.detail == "BdbQuit":  # the debugger found no keyboard
        return [
            _("Ese proceso no lee el teclado. Para depurarlo, use las seis terminales del README, con --pool=solo.")
        ]
    cure = error.import_cure.describe() if error.import_cure else ""
    if NULL_BYTES in error.detail or error.detail.startswith(_NOT_UTF8):
        cure = _("Guarde ese archivo con la codificación UTF-8.")
    if cure and is_supervised:
        return [cure, _("Después, reinicie el proceso con: python -m experimento restart {name}", name=error.role)]
    if cure:
        return [cure, _("Después, reinicie ese proceso en su terminal.")]
    if is_supervised:
        return [_("Corrija el código y reinicie el proceso con: python -m experimento restart {name}", name=error.role)]
    return [_("Corrija el código y reinicie ese proceso en su terminal.")]


def _describe_file_cure(path: Path, why: str) -> str:
    if why == DAMAGED and path.name:
        return _(
            "Los dos archivos de texto conservan sus líneas, aunque verify dejará de comparar las anteriores. "
            "Para que el log manager empiece otro libro de registro, aparte este: {command}",
            command=rename_command(path, f"{path.name}.damaged"),
        )
    if why == WORDS[errno.ENOSPC]:
        return _("Libere espacio en ese disco, y el log manager seguirá solo.")
    if why == LOCKED:
        return _("Cierre ese programa, y el log manager seguirá solo.")
    if why != WORDS[errno.EACCES]:
        return _("Corrija eso, y el log manager seguirá solo.")
    if sys.platform == "win32":
        text = _("Cierre el programa que lo tenga abierto, como Excel. Si es de solo lectura, escriba: {command}")
        return text.format(command=shell_join("attrib", "-r", str(path)))
    return _(
        "Si es de otro usuario, devuélvaselo al de la suite con chown. Si es de solo lectura, escriba: {command}",
        command=shell_join("chmod", "u+rw", str(path)),
    )


def write_error(client: redis.Redis, error: RoleError, lifetime: int = LIFETIME) -> None:
    """Store a role's error for `lifetime` seconds, in place of its previous one. Raises StoreUnavailable."""
    with store.translate_errors():
        client.set(KEYS[_ROLES[error.role]], json.dumps(error.to_json()), ex=lifetime)


def remove_error(client: redis.Redis, role: Role) -> None:
    """Remove a role's error. Raises StoreUnavailable."""
    with store.translate_errors():
        client.expire(KEYS[role], 0)


def read_errors(client: redis.Redis) -> list[RoleError]:
    """Return the roles' errors in the order of the request path. Raises StoreUnavailable."""
    pipe = client.pipeline(transaction=False)
    for key in KEYS.values():
        pipe.get(key)
    return decode_errors(entries.fetch_replies(pipe))


def decode_errors(texts: Iterable[str | None]) -> list[RoleError]:
    return entries.decode_entries(store.ROLE_ERRORS, filter(None, texts), lambda text: parse_error(json.loads(text)))


def parse_error(fields: Mapping[str, Any]) -> RoleError:
    """Parse the JSON of the store or of the monitor's API. Raises one of `entries.DECODE_ERRORS`."""
    return RoleError(
        role=_ROLES[fields["role"]].id,
        kind=ErrorKind(fields["kind"]),
        detail=clean(fields["detail"], _MAX_DETAIL),
        places=[clean(place, _MAX_DETAIL) for place in fields["places"][:2]],
        at=entries.parse_time(fields["at"]),
        loaded=entries.parse_time(fields["loaded"]),
        import_cure=_parse_import_cure(fields["import_cure"]) if fields.get("import_cure") else None,
    )


def _parse_import_cure(fields: Mapping[str, Any]) -> ImportCure:
    return ImportCure(*(clean(fields[name], _MAX_DETAIL) for name in ImportCure._fields))
