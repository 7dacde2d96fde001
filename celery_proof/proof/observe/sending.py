"""The ways in which a request of the proof can fail to be accepted, and what each means for the proof."""

import re
import time
from collections.abc import Iterator, Mapping
from http import HTTPStatus

from celery_proof.proof.observe.in_worker import publish_in_worker
from comun.errors import SuiteError
from comun.http.conditions import parse_json
from comun.i18n.language import _
from comun.secrets import mask
from experimento.runs.records import Record, RequestOutcome
from experimento.system.preparation import prepare_request
from experimento.system.reading import System
from experimento.system.request.answers import Answer, extract_value, is_accepting
from experimento.system.request.refusal_reason import RefusalKind, RefusalReason, read_refusal
from experimento.system.request.session import SetupFailed
from experimento.workload.client import fetch_one_answer

_REDIRECTS = range(300, 400)
_GATEWAY_ERRORS = (502, 503, 504)  # a proxy's answers while its server starts
_ID_KEY = re.compile(r"id|pk|uuid|\w+(_id|_uuid|Id|ID)")
_SECRET_KEY = re.compile(r"session|token|auth|key|secret|csrf", re.IGNORECASE)
_ID_IN_PATH = re.compile(r"\d{1,19}|[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}")  # a number or a UUID
_PLAIN_ID = re.compile(r"[\w-]{1,40}")


class Missed(SuiteError):
    """Raised when a request did not get to the point of its crash. Nothing was killed."""


class Unreachable(Missed):
    """Raised when no web server was there to take a request."""


class Refused(Missed):
    """Raised when the application answered a request, and did not accept it."""


class LockedOut(SuiteError):
    """Raised when the application no longer lets the proof's requests in. That says nothing about any crash."""


class RateLimited(LockedOut):
    """Raised when the application asks the client to wait for a known time."""

    def __init__(self, message: str, seconds: float) -> None:
        super().__init__(message)
        self.seconds = seconds


class Reply:
    """What the client got for one request."""

    def __init__(self, system: System, record: Record, answer: Answer) -> None:
        self._tables = system.tables
        self._record = record
        self._answer = answer
        self._step_refusal = system.session.refusal if record.code is None else None

    @classmethod
    def fetch(cls, system: System, values: Mapping[str, str] = {}, request_id: str = "") -> Reply:
        """Send the experiment file's request, and wait for its response. Raises LockedOut if it cannot log in.

        `values` are those of `prepare_request`, if it has run. A `request_id` replaces theirs, except in arguments.
        """
        values = values or prepare_request(system)
        request_id = request_id or values["id"]
        if system.tables.put.in_worker:
            return cls(system, _publish(system, request_id, values), Answer(None))
        try:
            return cls(system, *fetch_one_answer(system, system.tables.require.deadline, request_id, values))
        except SetupFailed as exc:
            if refusal := system.session.refusal:
                raise _make_lockout(refusal.message, refusal.reason) from exc
            raise

    @property
    def is_answered(self) -> bool:
        return self._record.code is not None or self._step_refusal is not None

    @property
    def is_accepted(self) -> bool:
        return self._record.outcome is RequestOutcome.ACCEPTED and self._record.id is not None

    @property
    def is_declined(self) -> bool:
        """Whether the application chose to publish no task, as under a lock."""
        has_no_error = self._tables.put.in_worker or self.looks_successful
        return has_no_error and self._record.outcome is RequestOutcome.REFUSED

    @property
    def looks_successful(self) -> bool:
        """Whether the client got a status of success, even if no task was published afterwards."""
        if self._record.code is None:
            return self._record.outcome is RequestOutcome.ACCEPTED
        return is_accepting(self._record.code, self._tables.request)

    def describe_failure(self, usual: Reply) -> str:
        """Return the error that the client got; "" after a success. A form may show its error with status 200."""
        has_new_error = self._shows_error() and not usual._shows_error()
        is_form_again = self._record.code == HTTPStatus.OK and usual._record.code in _REDIRECTS
        if self.looks_successful and not (has_new_error or is_form_again):
            return ""
        return f"HTTP {self._record.code}" if self._record.code else self._record.reason or self._record.outcome.value

    def _shows_error(self) -> bool:
        reason = self._read_reason()
        return reason is not None and reason.shows_error

    def read_id(self) -> str:
        """Return the id of an accepted request. Raises Unreachable, Refused or LockedOut."""
        record = self._record
        if self.is_accepted:
            return str(record.id)
        self._check_setup()
        self.check_words()
        why = record.reason or _("no lleva el id donde dice [request.id]")
        reason = self._read_reason()
        if reason and not self.looks_successful:
            why = reason.describe()
        elif reason and reason.shows_error:
            why = _("{refusal}: «{words}»", refusal=why, words=reason.words)
        message = _("la aplicación no aceptó la petición: {why}", why=why)
        if record.code == HTTPStatus.FORBIDDEN:
            raise LockedOut(_("{why}. Revise la sesión, los permisos y los límites de peticiones.", why=message))
        if record.client_limit:  # such as a login that could not be renewed
            raise LockedOut(message)
        if (record.code is None and not self.is_declined) or record.code in _GATEWAY_ERRORS:
            raise Unreachable(message)
        if reason and reason.is_unexplained_error:
            message = f"{message}. {reason.advise()}"
        raise Refused(message.removesuffix("."))

    def list_data_ids(self, prepared: str) -> list[str]:
        """Return the ids that the application's own data may have, such as the 17 of `{"order_id": 17}`.

        The id by which the proof follows a request may be only its task's. `prepared` is what `prepare` printed.
        """
        candidates = list(_list_ids(self._answer)) if self.looks_successful else []
        if _ID_IN_PATH.fullmatch(prepared):
            candidates.append(prepared)
        if self._record.id and not self.is_accepted:  # a failed request may have sent its own `{id}`
            candidates.append(self._record.id)
        return [name for name in dict.fromkeys(candidates) if _PLAIN_ID.fullmatch(name) and mask(name) == name]

    def _check_setup(self) -> None:
        """Raise Refused or LockedOut if the application itself refused a set-up step."""
        if self._step_refusal is None:
            return
        message, reason = self._step_refusal
        if reason.kind is RefusalKind.RATE_LIMIT or self._record.client_limit:
            raise _make_lockout(message, reason)
        if reason.status not in _GATEWAY_ERRORS:
            raise Refused(message.removesuffix("."))

    def check_words(self) -> None:
        """Raise Refused or LockedOut if the response shows a known kind of refusal, whatever its status."""
        reason = self._read_reason()
        if reason is None or reason.kind is RefusalKind.OTHER:
            return
        message = _("la aplicación no aceptó la petición: {why}", why=reason.describe())
        if reason.kind is RefusalKind.DUPLICATE:  # what it collides with may be a crash's leftover
            raise Refused(message)
        raise _make_lockout(f"{message}. {reason.advise()}", reason)

    def _read_reason(self) -> RefusalReason | None:
        if not self._tables.put.url or self._record.code is None:
            return None
        return read_refusal(self._answer, time.time(), usual_redirect=self._tables.request.redirect)


def _list_ids(answer: Answer) -> Iterator[str]:
    """Yield the ids in a response, the likeliest first: a plain `id`, the end of its `Location`, then any `job_id`."""
    document = parse_json(answer.body)
    fields = list(document.items()) if isinstance(document, dict) else []
    for name, value in list(fields):
        if isinstance(value, dict) and not _SECRET_KEY.search(name):  # as in `{"data": {"id": 17}}`
            fields += value.items()
    ids = [(key, str(value)) for key, value in fields if _ID_KEY.fullmatch(key) and type(value) in (int, str)]
    yield from (value for key, value in ids if key == "id")
    path = extract_value(answer, header="Location").partition("?")[0]
    yield from filter(_ID_IN_PATH.fullmatch, reversed(path.split("/")))
    yield from (value for key, value in ids if not _SECRET_KEY.search(key))


def _publish(system: System, task_id: str, values: Mapping[str, str]) -> Record:
    if publish_in_worker(system, task_id, values):
        return Record(task_id, 0, 0, 0, RequestOutcome.ACCEPTED, None, None)
    why = _("`apply_async` no envió ningún mensaje, quizá por un bloqueo que sigue tomado")
    return Record(task_id, 0, 0, 0, RequestOutcome.REFUSED, None, why)


def _make_lockout(message: str, reason: RefusalReason) -> LockedOut:
    if reason.kind is RefusalKind.RATE_LIMIT and reason.retry_after is not None:
        return RateLimited(message, reason.retry_after)
    return LockedOut(message)
