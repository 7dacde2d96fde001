"""Tell a service that refuses valid credentials from a session that has expired.

Both answer 401. The refusal is the service's if the same credentials are accepted in a request that was sent after it
arrived. That is only known later, so a request is first recorded as if its session had expired, and then revised.
A login that gives the same key again makes it valid, so what is accepted after such a login proves no earlier refusal.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from comun.i18n.language import _
from experimento.runs.records import NoValue, Record, RequestOutcome
from experimento.system.request.session import Credentials

# Old credentials get one more request. They get more once the service is known to refuse valid ones: if it refuses
# three in ten, one request would take it for an expiry as often.
_MOST_TRIES = 5


class Refusal(NamedTuple):
    """A response that refused a request's credentials."""

    credentials: Credentials
    arrived: float  # seconds of `time.perf_counter`
    code: int

    @property
    def is_services(self) -> bool:
        """Whether the credentials have proved to be valid since."""
        return self.credentials.valid_at > self.arrived


@dataclass(slots=True)
class _Suspect:
    """Credentials that were replaced after a refusal, and may still be valid."""

    latest: Refusal
    sent: int = 0  # requests that have tried them
    was_refused: bool = False  # in one of those
    is_in_flight: bool = False


class _RefusedRequest(NamedTuple):
    record: Record
    refusals: Sequence[Refusal]
    renewal: float  # seconds that it waited for a new session

    @property
    def services_refusal(self) -> Refusal | None:
        return next((refusal for refusal in self.refusals if refusal.is_services), None)


class RefusalLog:
    """The refusals of one load, and the old credentials that its next requests are to try."""

    def __init__(self) -> None:
        self._requests: list[_RefusedRequest] = []
        self._suspects: dict[int, _Suspect] = {}  # by the `id` of their credentials
        self.has_refused_valid = False
        self.has_new_keys = False  # the latest login gave other credentials than the one before it

    def count_repeats_before_login(self) -> int:
        """Return how often a request must be refused again before its key counts as expired."""
        if self.has_new_keys:
            return 0  # the old ones can be tried later
        return _MOST_TRIES if self.has_refused_valid else 1

    def take_old_credentials(self, current: Credentials) -> Credentials | None:
        """Return the replaced credentials that the next request should carry, if any. Call `end_try` after it.

        They wait until the current ones are served: while the service refuses everybody, a try would show nothing.
        """
        for key, suspect in list(self._suspects.items()):
            self.has_refused_valid |= suspect.latest.is_services
            if suspect.is_in_flight:
                continue
            has_expired = suspect.sent >= _MOST_TRIES or (suspect.was_refused and not self.has_refused_valid)
            if suspect.latest.is_services or has_expired:
                del self._suspects[key]
            elif current.served_at > suspect.latest.arrived:
                suspect.sent += 1
                suspect.is_in_flight = True
                return suspect.latest.credentials
        return None

    def end_try(self, credentials: Credentials, *, was_refused: bool) -> None:
        if suspect := self._suspects.get(id(credentials)):
            suspect.is_in_flight = False
            suspect.was_refused |= was_refused

    def add_suspect(self, refusal: Refusal) -> None:
        """Have later requests try the credentials of a refusal, after which the request could be repeated."""
        suspect = self._suspects.setdefault(id(refusal.credentials), _Suspect(refusal))
        suspect.latest = refusal

    def add_request(self, record: Record, refusals: Sequence[Refusal], renewal: float) -> None:
        self._requests.append(_RefusedRequest(record, refusals, renewal))

    def list_revisions(self) -> dict[Record, Record]:
        """Return the true record of each request that the service refused, by its first record."""
        return {
            request.record: _record_as_refused(request.record, refusal)
            for request in self._requests
            if (refusal := request.services_refusal)
        }

    def list_renewals(self) -> list[float]:
        """Return the seconds that each request waited for a new session, if the old one seems to have expired."""
        return [request.renewal for request in self._requests if request.renewal and not request.services_refusal]

    def count_repeated(self) -> int:
        """Return how many requests count as served only because they were sent again after a login."""
        renewed = (request for request in self._requests if request.renewal and not request.services_refusal)
        return sum(request.record.outcome is RequestOutcome.ACCEPTED for request in renewed)


def make_refusal(credentials: Credentials, code: int) -> Refusal:
    """Return the refusal that has just arrived."""
    return Refusal(credentials, time.perf_counter(), code)


def _record_as_refused(record: Record, refusal: Refusal) -> Record:
    """The id goes, because it is that of the repetition: the application did no work for the refused request."""
    was_repeated = record.code != refusal.code
    if was_repeated and (record.value is not None or record.no_value):
        record = record._replace(value=None, no_value=NoValue.UNREAD)
    return record._replace(
        id=None,
        outcome=RequestOutcome.REFUSED,
        code=refusal.code,
        reason=_("respuesta {code} a unas credenciales que el servicio aceptó después", code=refusal.code),
        client_limit=False,
        partly_read=False,
    )
