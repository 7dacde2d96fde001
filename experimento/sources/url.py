"""An HTTP witness that fetches one URL per request."""

import re
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from math import ceil
from typing import TYPE_CHECKING
from urllib.parse import quote

from comun.errors import StoreUnavailable
from comun.http.conditions import MISSING, parse_json
from comun.i18n.language import _
from comun.inputs.id_spelling import TEXT_FORMS, Form, as_uuid, canonical
from experimento.sources.effects import Effects

if TYPE_CHECKING:
    from comun.http.client import Response

TIMEOUT = 60.0  # seconds for one answer
CONCURRENCY = 32  # concurrent requests
_PROBES = 20  # ids sampled to find out whether a UUID spelling is in use
_DOT_SEGMENTS = ("", ".", "..")  # servers treat these as path segments even when escaped
_NOT_YET = (HTTPStatus.NOT_FOUND, HTTPStatus.ACCEPTED, HTTPStatus.NO_CONTENT)  # clear answers without an effect
_MALFORMED = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNPROCESSABLE_ENTITY)  # may indicate the wrong id spelling
_DENIED = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
_HTML = re.compile(rb"\s*<(?:!doctype html|html|head|body|form)", re.IGNORECASE)


def make_url_witness(
    url: str,
    is_there: Callable[[bytes], bool],
    headers: Mapping[str, str] | None = None,
    get_all: Callable[[Sequence[str]], list[Response]] | None = None,
    *,
    respells: bool = True,
) -> Callable[[Collection[str]], Effects]:
    """Return a witness that fetches `url` for each id. A 200 response whose body passes `is_there` confirms it.

    An ambiguous response, such as 401, 503 or a login page, leaves that request unknown. `get_all` replaces the plain
    GET requests with `headers`. With `respells`, an unconfirmed UUID is also fetched in its other spellings.
    """
    confirmed = set[str]()  # effects are permanent, so confirmed ids are not fetched again
    used_forms = set[Form]()  # spellings of UUIDs in which the witness has confirmed a request

    def fetch(ids: Collection[str]) -> dict[str, Response]:
        from comun.http.client import fetch_all  # noqa: PLC0415 aiohttp takes a tenth of a second
        from comun.http.errors import HttpError  # noqa: PLC0415

        urls = [url.replace("{id}", quote(request, safe="")) for request in ids]
        try:
            responses = (get_all or partial(fetch_all, headers=headers or {}, timeout=TIMEOUT, at_once=CONCURRENCY))(
                urls
            )
        except TimeoutError:
            raise StoreUnavailable(_("El testigo no contestó en {n} s.", n=round(TIMEOUT))) from None
        except HttpError as exc:
            raise StoreUnavailable(_("El testigo no contesta: {why}.", why=exc)) from None
        return dict(zip(ids, responses, strict=True))

    def confirms(response: Response) -> bool:
        is_readable = response.status == HTTPStatus.OK and not response.unread and not response.diverted
        return is_readable and is_there(response.body)

    def retry_other_spellings(responses: dict[str, Response]) -> None:
        """Retry the unconfirmed UUIDs in other spellings, and keep the responses for the spellings in use."""
        missing = [request for request, response in responses.items() if as_uuid(request) and not confirms(response)]
        for form in TEXT_FORMS:
            names = {name: request for request in missing if (name := form(canonical(request))) != request}
            answers = {}
            if names and form not in used_forms:
                answers = fetch(list(names)[:: ceil(len(names) / _PROBES)])
                # A catch-all route may answer 200 for any id, so check a random one too.
                if any(map(confirms, answers.values())) and not any(
                    map(confirms, fetch([form(_make_random_id())]).values())
                ):
                    used_forms.add(form)
            if names and form in used_forms:
                for name, response in (answers | fetch(names.keys() - answers.keys())).items():
                    if (
                        confirms(response)
                        or _explain_ambiguity(response)
                        or responses[names[name]].status in _MALFORMED
                    ):
                        responses[names[name]] = response
                missing = [request for request in missing if not confirms(responses[request])]

    def read_effects(ids: Collection[str]) -> Effects:
        unsendable_ids = set(ids).intersection(_DOT_SEGMENTS) if "/{id}" in url.partition("?")[0] else set()
        responses = fetch([request for request in ids if request not in confirmed and request not in unsendable_ids])
        if respells:
            retry_other_spellings(responses)
        confirmed_now = {request for request, response in responses.items() if confirms(response)}
        unanswered = {request: _explain_ambiguity(responses[request]) for request in responses.keys() - confirmed_now}
        # A login page or a single-page application answers 200 to every id, even to one that no request has.
        pages = {request for request in confirmed_now if _is_page(responses[request])}
        if pages and all(map(confirms, fetch([_make_random_id()]).values())):
            why = _("responde 200 con una página HTML a cualquier id; ¿es una página de inicio de sesión?")
            unanswered |= dict.fromkeys(pages, why)
            confirmed_now -= pages
        unanswered |= dict.fromkeys(unsendable_ids, _("ese id no se puede escribir en la ruta de una URL"))
        confirmed.update(confirmed_now)
        effects = Effects({request: int(request in confirmed) for request in ids}, counts=False)
        effects.unanswered = {request: why for request, why in unanswered.items() if why}
        effects.hint = _("no confirma ninguna de las peticiones; revise «url» y «where»")
        return effects

    return read_effects


def _make_random_id() -> str:
    return str(uuid.uuid4())


def _is_page(response: Response) -> bool:
    if _is_json(response.body):
        return False
    return "html" in response.headers.get("Content-Type", "") or bool(_HTML.match(response.body))


def _explain_ambiguity(response: Response) -> str:
    """Return why a non-confirming response is ambiguous; empty if it clearly denies the effect."""
    if response.diverted or HTTPStatus.MULTIPLE_CHOICES <= response.status < HTTPStatus.BAD_REQUEST:
        return _("redirige a otra página, quizá de inicio de sesión; revise «url», «token» y «headers»")
    if response.status in _DENIED:
        return _("responde {code}; revise «token» y «headers»", code=response.status)
    if response.status in _NOT_YET:
        return ""
    if response.status != HTTPStatus.OK:
        return _("responde {code}", code=response.status)
    return response.unread or ("" if _is_json(response.body) else _("responde 200, pero no con JSON"))


def _is_json(body: bytes) -> bool:
    return parse_json(body, MISSING) is not MISSING
