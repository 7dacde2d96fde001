"""An HTTP witness that fetches one URL per request."""

import random
import re
import string
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from math import ceil
from typing import TYPE_CHECKING
from urllib.parse import quote

from comun.errors import StoreUnavailable
from comun.http.conditions import MISSING, parse_json
from comun.i18n.language import _, joined
from comun.inputs.id_spelling import TEXT_FORMS, Form, as_uuid, canonical
from experimento.sources.effects import Effects

if TYPE_CHECKING:
    from comun.http.client import Response

type _GetAll = Callable[[Sequence[str]], list[Response]]

TIMEOUT = 60.0  # seconds for one answer
CONCURRENCY = 32  # concurrent requests
_PROBES = 20  # ids sampled to find out whether a UUID spelling is in use
_DOT_SEGMENTS = ("", ".", "..")  # servers treat these as path segments even when escaped
_NOT_YET = (HTTPStatus.NOT_FOUND, HTTPStatus.ACCEPTED, HTTPStatus.NO_CONTENT)  # clear answers without an effect
_MALFORMED = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNPROCESSABLE_ENTITY)  # may indicate the wrong id spelling
_DENIED = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
_SERIAL_NUMBER = re.compile(r"(?P<prefix>(?:.*[-_:])?\D*)\d{1,10}")
_CHANGED = 12  # characters
_ALPHABETS = (string.digits, "abcdef", "ABCDEF", string.ascii_lowercase, string.ascii_uppercase)


class _NoAnswer(StoreUnavailable):
    """Raised when the witness takes too long."""


def make_url_witness(
    url: str,
    is_there: Callable[[bytes], bool],
    headers: Mapping[str, str] | None = None,
    get_all: _GetAll | None = None,
    *,
    respells: bool = True,
    doubt_body: Callable[[bytes], str] = lambda _body: "",
) -> Callable[[Collection[str]], Effects]:
    """Return a witness that fetches `url` for each id. A 200 response whose body passes `is_there` confirms it.

    An ambiguous response, such as 401, 503 or a login page, leaves that request unknown. `get_all` replaces the plain
    GET requests with `headers`. With `respells`, an unconfirmed UUID is also fetched in its other spellings.
    `doubt_body` returns why a body that passes may still mean "not done", or "".
    """
    confirmed = set[str]()  # effects are permanent, so confirmed ids are not fetched again
    used_forms = set[Form]()  # spellings of UUIDs in which the witness has confirmed a request

    fetch = partial(_fetch_ids, url, headers or {}, get_all)

    def confirms(response: Response) -> bool:
        is_readable = response.status == HTTPStatus.OK and not response.unread and not response.diverted
        return is_readable and is_there(response.body)

    def ask_about_made_up_id(example: str) -> Response | None:
        """Return the response that confirms an id which no request has, if there is one."""
        try:
            (response,) = fetch([_make_up_id(example)]).values()
        except _NoAnswer:  # it waits for a result that never comes
            return None
        return response if confirms(response) else None

    def retry_other_spellings(responses: dict[str, Response]) -> None:
        """Retry the unconfirmed UUIDs in other spellings, and keep the responses for the spellings in use."""
        missing = [request for request, response in responses.items() if as_uuid(request) and not confirms(response)]
        for form in TEXT_FORMS:
            names = {name: request for request in missing if (name := form(canonical(request))) != request}
            answers = {}
            if names and form not in used_forms:
                answers = fetch(list(names)[:: ceil(len(names) / _PROBES)])
                # A catch-all route may answer 200 for any id, so check a random one too.
                if any(map(confirms, answers.values())) and not ask_about_made_up_id(next(iter(names))):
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
        # A login page answers 200 to every id, and so does a route that shows `AsyncResult(id).state`.
        if confirmed_now and (made_up := ask_about_made_up_id(min(confirmed_now))):
            why = _("confirma cualquier id, también uno inventado, así que no prueba nada")
            advice = doubt_body(made_up.body) or _("revise «url», «token» y «where»")
            unanswered |= dict.fromkeys(confirmed_now, joined(why, "; ", advice))
        else:
            unanswered |= {request: doubt_body(responses[request].body) for request in confirmed_now}
        confirmed_now = {request for request in confirmed_now if not unanswered[request]}
        unanswered |= dict.fromkeys(unsendable_ids, _("ese id no se puede escribir en la ruta de una URL"))
        confirmed.update(confirmed_now)
        effects = Effects({request: int(request in confirmed) for request in ids}, counts=False)
        effects.unanswered = {request: why for request, why in unanswered.items() if why}
        effects.hint = _("no confirma ninguna de las peticiones; revise «url» y «where»")
        return effects

    return read_effects


def _fetch_ids(
    url: str, headers: Mapping[str, str], get_all: _GetAll | None, ids: Collection[str]
) -> dict[str, Response]:
    from comun.http.client import fetch_all  # noqa: PLC0415 aiohttp takes a tenth of a second
    from comun.http.errors import HttpError  # noqa: PLC0415

    get_all = get_all or partial(fetch_all, headers=headers, timeout=TIMEOUT, at_once=CONCURRENCY)
    try:
        responses = get_all([url.replace("{id}", quote(request, safe="")) for request in ids])
    except TimeoutError:
        raise _NoAnswer(_("El testigo no contestó en {n} s.", n=round(TIMEOUT))) from None
    except HttpError as exc:
        raise StoreUnavailable(_("El testigo no contesta: {why}.", why=exc)) from None
    return dict(zip(ids, responses, strict=True))


def _make_up_id(example: str) -> str:
    """Return an id that no request has. It is like the example, since a route may match only ids of one form.

    `job-7` gives `job-1804289383`, which still fits 32 bits. Of a UUID or a token, the last characters change.
    """
    if not as_uuid(example) and (serial := _SERIAL_NUMBER.fullmatch(example)):
        return f"{serial['prefix']}{random.randrange(10**9, 2**31)}"
    kept = max(0, len(example) - _CHANGED)

    def change(character: str) -> str:
        alphabet = next((alphabet for alphabet in _ALPHABETS if character in alphabet), "")
        return random.choice(alphabet.replace(character, "")) if alphabet else character

    return example[:kept] + "".join(map(change, example[kept:]))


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
