"""Send the pasted requests once each, through the same code that will later read them from the experiment file."""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from comun.errors import ConfigurationError, StoreUnavailable
from comun.http.client import Response
from comun.http.errors import HttpError
from comun.i18n.language import _
from comun.inputs.text_reader import DOCUMENT_LIMIT
from comun.text import clean
from experimento.discovery import linking, toml_text
from experimento.discovery.call import Call
from experimento.discovery.redirects import Redirect, read_redirect
from experimento.discovery.vault import Vault
from experimento.discovery.words import UNSET
from experimento.judgement.wording import capitalise_first
from experimento.system import reading
from experimento.system.file.http_tables import HttpRequest, Setup
from experimento.system.reading import System
from experimento.system.request.answers import Answer
from experimento.system.request.http_request import RequestTemplate
from experimento.system.request.refusal_reason import RefusalKind, RefusalReason, read_refusal
from experimento.system.request.session import STEP_TIMEOUT, Credentials, Session, SetupFailed, send_with_redirects

_KEEPING_THE_METHOD = (307, 308)  # any other redirect is the answer itself
_PAGE_HEADERS = ("cookie", "authorization", "user-agent", "host")  # sent also with a request for the form's page
_LONGEST = DOCUMENT_LIMIT // 2  # bytes of the requests' tables; the file has others


class RequestRefused(ConfigurationError):
    """Raised when the application refuses the request under test."""

    def __init__(self, message: str, reason: RefusalReason) -> None:
        super().__init__(message)
        self.reason = reason


def to_answer(response: Response) -> Answer:
    return Answer(response.status, response.body, response.headers, response.unread, response.diverted)


def read_reason(response: Response, usual_redirect: str = "") -> RefusalReason:
    """Describe the response to a request that did not do its work."""
    return read_refusal(to_answer(response), time.time(), usual_redirect=usual_redirect)


class Browser:
    """A sequence of requests that share cookies and captured values."""

    def __init__(self, file: Path, vault: Vault, say: Callable[[str], object]) -> None:
        """`file` is the future experiment file, and `say` announces each request before it is sent."""
        self.steps: list[Call] = []
        self.redirects: list[Redirect] = []  # of the request under test, followed or not
        self._file = file
        self._vault = vault
        self._announce = say
        self._session = Session((), file.resolve().parent)
        self._credentials = Credentials()
        self._sources: list[linking.ResponseValue] = []  # the latest first

    def prepare(self, call: Call) -> None:
        """Link a request to the earlier responses and replace its secrets. Raises ConfigurationError.

        A CSRF token that the last response does not supply is looked for on the form's page, which becomes a step.
        """
        latest = [source for source in self._sources if source.step is self.steps[-1]]
        if call.method != "GET" and linking.lacks_csrf_source(call, latest):
            self._visit_form(call)
        linking.link_values(call, self._sources, self._credentials.values)
        linking.drop_cookies(call, self._credentials.jar.by_name())
        if unset := next(filter(None, map(UNSET.search, call.texts())), None):
            raise ConfigurationError(_("falta la variable de entorno {name}", name=unset[1]))
        self._vault.protect(call)

    def set_up(self, call: Call) -> None:
        """Send a prepared request as a set-up step. Raises ConfigurationError or StoreUnavailable."""
        step = self._parse_step(call)
        before = self._credentials.jar.by_name()
        self._announce(_("Se envía una vez, como paso previo: {request}", request=clean(call.label)))
        inspect = partial(self._inspect_step, call)
        try:
            responses = asyncio.run(self._session.run_step(len(self.steps) + 1, step, self._credentials, inspect))
        except HttpError as exc:
            raise StoreUnavailable(str(exc)) from exc
        call.status = [responses[0].status] if call.method != "GET" else []
        cookies = self._credentials.jar.by_name()
        received = {name: value for name, value in cookies.items() if before.get(name) != value}
        self.steps.append(call)
        self._sources[:0] = linking.iter_response_values(call, responses, received)

    def send(self, call: Call, request_id: str) -> Response:
        """Send the prepared request under test. Raises ConfigurationError if it is refused, or StoreUnavailable."""
        table = self._parse_step(call)
        self._announce(_("Se envía una vez: {request}", request=clean(call.label)))
        return self._send_table(table, request_id, {})

    def resume(self, system: System) -> None:
        """Run the set-up steps of an existing file. Raises SetupFailed or StoreUnavailable."""
        self._session = system.session
        self._credentials = system.session.open()

    def send_varied(self, put: HttpRequest, request_id: str, values: Mapping[str, str]) -> Response:
        """Send a request with these varied values. Like a load, renew a refused session once. Raises as `send`."""
        try:
            return self._send_table(put, request_id, values)
        except RequestRefused as exc:
            session = self._make_session()
            if exc.reason.kind is not RefusalKind.SESSION or not session.steps:
                raise
        self._credentials = session.open()
        return self._send_table(put, request_id, values)

    def _send_table(self, table: HttpRequest, request_id: str, values: Mapping[str, str]) -> Response:
        template = RequestTemplate(table, self._file.resolve().parent)
        credentials = deepcopy(self._credentials)  # a sign-up's cookies would log the next request in
        credentials.values.update(values)
        sending = send_with_redirects(template, credentials, request_id, follows=_KEEPING_THE_METHOD)
        try:
            responses = asyncio.run(asyncio.wait_for(sending, STEP_TIMEOUT))
        except (HttpError, TimeoutError) as exc:
            why = str(exc) or _("sin respuesta a tiempo")
            url = clean(table.url.partition("?")[0])
            raise StoreUnavailable(_("No se puede conectar con {url}: {why}.", url=url, why=why)) from exc
        self._announce_redirects(responses)
        self.redirects = list(filter(None, map(read_redirect, responses)))
        response = responses[-1]
        if response.status >= HTTPStatus.BAD_REQUEST or response.status in _KEEPING_THE_METHOD:
            raise self.refusal(response)
        return response

    def skip_redirects(self, call: Call, response: Response) -> bool:
        """Point the request at the address that answered it, if a 307 led there. Return whether it did.

        A load cannot tell that page from a maintenance page by its status alone.
        """
        hops = [redirect for redirect in self.redirects if redirect.status == HTTPStatus.TEMPORARY_REDIRECT]
        if all(hop.source.path.rstrip("/") == hop.target.path.rstrip("/") for hop in hops):
            return False
        target = Call("GET", str(response.url))
        self.prepare(target)
        call.url = target.url
        return True

    @property
    def login_paths(self) -> set[str]:
        """The paths to which the steps send a form."""
        return self._make_session().login_paths

    def advise_on_login(self) -> str:
        """Return the remedy for a request that lacks a session."""
        if any(step.method != "GET" for step in self._make_session().steps):
            return _("El inicio de sesión no dio acceso: revise su usuario y su contraseña.")
        return _("Copie una petición reciente, o ponga antes la del inicio de sesión en otro --curl.")

    def is_signed_out(self, response: Response) -> bool:
        """Return whether a load would take this response for an expired session."""
        return self._make_session().is_signed_out(response)

    def refusal(self, response: Response) -> ConfigurationError:
        """Return the error for a refused request."""
        reason = read_reason(response)
        redirect = read_redirect(response)
        answer = redirect.address if redirect else reason.words or "—"
        lines = [_("La aplicación rechaza la petición con {code}: {answer}", code=response.status, answer=answer)]
        if not redirect and (reason.kind is not RefusalKind.OTHER or reason.retry_after is not None):
            lines.append(capitalise_first(replace(reason, words="").describe()) + ".")
        if redirect and self.is_signed_out(response):
            lines.append(_("Parece una página de inicio de sesión."))
        if reason.kind is RefusalKind.RATE_LIMIT or reason.is_unexplained_error:
            lines.append(reason.advise())
        elif self.is_signed_out(response) and reason.kind is not RefusalKind.DUPLICATE:
            lines.append(self.advise_on_login())
        elif redirect:
            lines.append(_("Si la petición debía ir a esa dirección, póngala en el comando curl y repita."))
        return RequestRefused("\n".join(lines), reason)

    def build_system(self, put: Call) -> System:
        """Return the steps and a prepared request as the file's reader will see them. Raises ConfigurationError."""
        return self._parse_tables(self.steps, put.table())

    def _make_session(self) -> Session:
        steps = self._session.steps or [self._parse_step(step) for step in self.steps]
        return Session(steps, self._file.resolve().parent)

    def _announce_redirects(self, responses: Sequence[Response]) -> None:
        redirects = filter(None, map(read_redirect, responses))
        for message in dict.fromkeys(redirect.describe() for redirect in redirects):  # a loop repeats them
            self._announce(message)

    def _inspect_step(self, call: Call, responses: Sequence[Response]) -> None:
        """Show a step's redirects. Raises ConfigurationError if a correction of its address turned it into a GET."""
        self._announce_redirects(responses)
        answer = next((response for response in responses if response.status not in _KEEPING_THE_METHOD), None)
        if answer is None or call.method == "GET":
            return
        may_have_logged_in = "Set-Cookie" in answer.headers and answer.status != HTTPStatus.MOVED_PERMANENTLY
        redirect = read_redirect(answer)
        if redirect and redirect.is_correction and not may_have_logged_in:
            raise ConfigurationError(redirect.explain_correction())

    def _visit_form(self, call: Call) -> None:
        referer = call.header("referer")
        url = referer if urlsplit(referer)[:2] == urlsplit(call.url)[:2] else call.url
        headers = {name: value for name, value in call.headers.items() if name.lower() in _PAGE_HEADERS}
        page = Call("GET", url, {**headers, "Accept": "text/html"}, insecure=call.insecure)
        self.prepare(page)
        try:
            self.set_up(page)
        except SetupFailed:
            return  # no such page: the pasted token is used

    def _parse_step(self, call: Call) -> Setup:
        """Return a request as the file's reader will see it. Raises ConfigurationError."""
        return self._parse_tables([*self.steps, call], {"command": "true"}).tables.setup[-1]

    def _parse_tables(self, steps: Sequence[Call], put: Mapping[str, object]) -> System:
        tables = [line for step in steps for line in toml_text.format_table("[[setup]]", step.table())]
        text = "\n".join(['name = "init"', *tables, *toml_text.format_table("[put]", put)])
        if len(text.encode()) + sum(map(len, self._vault.values.values())) > _LONGEST:
            raise ConfigurationError(
                _("la petición no cabe en un archivo de experimento: guarde su cuerpo en un archivo y use "
                  "--data-binary @RUTA")
            )  # fmt: skip
        return reading.parse_system(text, self._file, self._vault.values.get)
