"""Run the `[[setup]]` steps, and hold their cookies and captured values for the load and the witnesses."""

import asyncio
import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from html.parser import HTMLParser
from http import HTTPStatus
from math import inf
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from yarl import URL

from comun.errors import ConfigurationError, StoreUnavailable
from comun.http import cookies
from comun.http.client import MOST_REDIRECTS, REDIRECTS, Response, fetch_all, join_url, parse_url, request
from comun.http.connection import Connection, Destination
from comun.http.errors import ClientLimit, HttpError
from comun.i18n.language import _, get_text, joined
from comun.secrets import mask, register
from comun.text import clean
from experimento.output.request_masking import mask_path
from experimento.system.file.http_tables import Capture, HttpRequest, Setup
from experimento.system.request.answers import Answer, extract_value, search_first_group
from experimento.system.request.http_request import (
    BuiltRequest,
    RequestTemplate,
    fill_placeholders,
    fill_url,
    get_header,
)
from experimento.system.request.refusal_reason import RefusalKind, RefusalReason, read_refusal


def capture_value(source: Capture, answer: Answer, cookies: Mapping[str, str]) -> str:
    """Return a value of a response, or "". A cookie is percent-decoded, as scripts do before they echo it."""
    if source.cookie:
        value = unquote(cookies.get(source.cookie, "").strip('"'))
    elif source.field:
        value = parse_html_fields(answer.body).get(source.field, "")
    else:
        return extract_value(answer, source.pointer, source.header, source.text)
    return search_first_group(source.text, value) if source.text else value


def parse_html_fields(page: bytes) -> dict[str, str]:
    """Return the first value of each named `<input>` and `<meta>` element of a page."""
    parser = _FieldParser()
    with suppress(AssertionError):  # the parser's error for some malformed declarations
        parser.feed(page.decode(errors="replace"))
    return parser.fields


class _FieldParser(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.fields: dict[str, str] = {}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = dict(attrs)
        name = attributes.get("name") or attributes.get("id")
        value = attributes.get("value", attributes.get("content"))
        if tag in ("input", "meta") and name and value:
            self.fields.setdefault(name, value)


STEP_TIMEOUT = 30.0  # seconds
_PAUSE = 1.0  # seconds before a useless login is repeated; a wrong password must not lock the account
_KEY_LENGTH = 16  # characters from which a cookie is a key, and no preference such as `lang=es`
_DENIALS = (401, 403, 419, 440)  # Laravel and IIS answer 419 and 440 when a session has expired
_MAYBE_DENIALS = (400, 422)  # Flask-WTF, Rails and Flask-JWT-Extended; the body tells
_ABOUT_SESSION = re.compile(rb"csrf|xsrf|authenticity|signature|(?:token|session)\W+(?:\w+\W+){0,2}expired", re.I)
_LOGIN_PAGE = re.compile(
    r"(?<![a-z])(?:log[-_]?[io]n|sign[-_]?in|o?auth2?|sso|iniciar[-_]?sesion|ingresar)(?![a-z])"
    r"|[?&](?:next|return_?(?:to|url))=",
    re.IGNORECASE,
)


class SetupFailed(ConfigurationError):
    """Raised when the service refuses a set-up step, or its response lacks a value to capture."""


class StepRefusal(NamedTuple):
    """A set-up step that the service answered, and did not accept."""

    message: str
    reason: RefusalReason


@dataclass(slots=True)
class Credentials:
    """The result of one pass through the set-up steps."""

    values: dict[str, str] = field(default_factory=dict, repr=False)
    jar: cookies.CookieJar = field(default_factory=cookies.CookieJar)
    has_worked: bool = False  # a request with them was let in
    served_at: float = -inf  # when the latest request that was served with them was sent, by `time.perf_counter`
    served_before_login: float = -inf  # the same, when the next login began
    is_revived: bool = False  # they may have expired, and that login gave the same key

    @property
    def valid_at(self) -> float:
        """The latest time at which they are known to have been valid without the help of another login."""
        return self.served_before_login if self.is_revived else self.served_at

    def build(self, template: RequestTemplate, request_id: str = "", prepared: Mapping[str, str] = {}) -> BuiltRequest:
        """Return a request with the captured values and the cookies."""
        values = {**self.values, **prepared, "id": request_id}
        built = template.build(values)
        if not (template.table.cookies or self.jar):
            return built
        configured_cookies = {name: fill_placeholders(value, values) for name, value in template.table.cookies.items()}
        return built._replace(headers=self.with_cookies(built.headers, built.url, configured_cookies))

    def is_same_key(self, other: Credentials, table: HttpRequest) -> bool:
        """Return whether another login gave the key that a table's requests carry, whatever else it changed."""
        text = table.model_dump_json()
        sent = [name for name in self.values if f"{{{name}}}" in text]
        if sent and all(self.values[name] == other.values[name] for name in sent):
            return True
        own_cookies = self.jar.by_name()
        other_cookies = other.jar.by_name()
        kept = [value for name, value in own_cookies.items() if other_cookies.get(name) == value]
        return any(len(value) >= _KEY_LENGTH for value in kept) or (not sent and own_cookies == other_cookies)

    def with_cookies(self, headers: Mapping[str, str], url: str, given: Mapping[str, str]) -> Mapping[str, str]:
        """Merge the Cookie header, the `given` cookies and the jar's, in rising priority."""
        if given:
            headers = cookies.add_cookies(headers, "; ".join(f"{name}={text}" for name, text in given.items()))
        return cookies.add_cookies(headers, self.jar.format_header(parse_url(url))) if self.jar else headers


class Session:
    """One login, shared by all requests of a process. One thread uses it at a time."""

    def __init__(self, steps: Sequence[Setup] = (), folder: Path = Path(), secrets: Iterable[str] = ()) -> None:
        """`secrets` are hidden from messages, like the values that the steps will obtain."""
        self.steps = steps
        self.credentials: Credentials | None = None if steps else Credentials()
        self.refusal: StepRefusal | None = None  # what ended the last login
        self._folder = folder
        self._login: asyncio.Task[Credentials] | None = None
        self._finished = 0.0  # monotonic time at which the last login ended
        register(*secrets)

    def open(self) -> Credentials:
        """Run the steps unless that was done. Raises SetupFailed, or StoreUnavailable if the service is down."""
        try:
            return self.credentials or asyncio.run(self.renew(None))
        except HttpError as exc:
            raise StoreUnavailable(str(exc)) from exc

    async def renew(self, stale: Credentials | None) -> Credentials:
        """Return credentials other than `stale`. Concurrent callers share one login.

        Raises HttpError if the service is down. A refused login raises SetupFailed the first time, and ClientLimit
        during a run. While new credentials have not worked, they are returned again for a second.
        """
        is_recent = time.monotonic() - self._finished < _PAUSE
        if self.credentials and (self.credentials is not stale or (is_recent and not self.credentials.has_worked)):
            return self.credentials
        login = self._login
        if login is None or login.cancelled() or (login.done() and not (is_recent and login.exception())):
            if stale:
                stale.served_before_login = stale.served_at
            login = self._login = asyncio.create_task(self._log_in())
            login.add_done_callback(lambda task: task.cancelled() or task.exception())  # marks the error as seen
        try:
            return await asyncio.shield(login)
        except SetupFailed as exc:
            if stale is None:
                raise
            raise ClientLimit(_("la sesión caducó y no se pudo renovar: {why}", why=exc)) from exc

    def is_replacing(self, credentials: Credentials) -> bool:
        """Return whether a login has begun since the one that gave these credentials, and has not failed."""
        return self.credentials is not credentials or (self._login is not None and not self._login.done())

    @property
    def login_paths(self) -> set[str]:
        """The paths to which the steps send a form, without a final slash."""
        return {urlsplit(step.url).path.rstrip("/") for step in self.steps if step.method != "GET"} - {""}

    def list_cookie_names(self, table: HttpRequest) -> list[str]:
        """Return the names of the cookies that a table's requests carry: its own, and those of the login."""
        in_header = cookies.parse_cookie_pairs(get_header(table.headers, "cookie"))
        received = self.credentials.jar.by_name() if self.credentials else {}
        return [*table.cookies, *(name for name, _value in in_header), *received]

    def is_signed_out(self, response: Response) -> bool:
        """Return whether a response refuses the credentials, or sends the client to a login page."""
        if response.status in _MAYBE_DENIALS:
            return bool(_ABOUT_SESSION.search(response.body, 0, 4_096))
        is_redirect = response.status in REDIRECTS
        target = get_header(response.headers, "location") if is_redirect else response.diverted.partition(" → ")[2]
        target = re.sub(r"^\w*:?//[^/]*", "", target)
        is_login = bool(_LOGIN_PAGE.search(target)) or target.partition("?")[0].rstrip("/") in self.login_paths
        return response.status in _DENIALS or is_login

    def fetch_all(self, urls: Sequence[str], table: HttpRequest, *, timeout: float, at_once: int) -> list[Response]:
        """GET URLs of one service with the headers and cookies of `table`, logging in again if the session expired.

        Raises as `open` and `comun.http.client.fetch_all` do.
        """

        def fetch(batch: Sequence[str], credentials: Credentials) -> list[Response]:
            values = credentials.values
            filled = [fill_url(url, values) for url in batch]
            token = {"Authorization": f"Bearer {table.token}"} if table.token else {}
            headers = {name: fill_placeholders(value, values) for name, value in {**token, **table.headers}.items()}
            configured_cookies = {name: fill_placeholders(value, values) for name, value in table.cookies.items()}
            sent = credentials.with_cookies(headers, filled[0], configured_cookies)
            return fetch_all(filled, headers=sent, timeout=timeout, at_once=at_once, verify=not table.insecure)

        responses: dict[int, Response] = {}
        waiting = list(range(len(urls)))
        is_fresh = False
        while waiting:
            credentials = self.open()
            responses |= zip(waiting, fetch([urls[index] for index in waiting], credentials), strict=True)
            denied = [index for index in waiting if self.is_signed_out(responses[index])]
            has_progressed = len(denied) < len(waiting)
            credentials.has_worked |= has_progressed
            if not (denied and self.steps) or (is_fresh and not has_progressed):
                break
            waiting = denied if asyncio.run(self.renew(credentials)) is not credentials else []
            is_fresh = True
        return [responses[index] for index in range(len(urls))]

    async def _log_in(self) -> Credentials:
        credentials = Credentials()
        self.refusal = None
        try:
            for number, step in enumerate(self.steps, 1):
                await self.run_step(number, step, credentials)
        finally:
            self._finished = time.monotonic()
        self.credentials = credentials
        return credentials

    async def run_step(
        self, number: int, step: Setup, credentials: Credentials, inspect: Callable[[list[Response]], object] = bool
    ) -> list[Response]:
        """Run one step and add its cookies and values to `credentials`. Return its responses, one per redirect.

        `inspect` gets them before they are judged. Raises SetupFailed, or HttpError if the service is down.
        """
        label = f"[[setup]] {number} ({step.method} {mask_path(mask(urlsplit(step.url).path)) or '/'})"

        def label_error(why: object) -> str:
            return joined(label, ": ", get_text(why))

        try:
            async with asyncio.timeout(STEP_TIMEOUT):
                responses = await send_with_redirects(RequestTemplate(step, self._folder), credentials)
        except TimeoutError:
            raise HttpError(label_error(_("sin respuesta a tiempo"))) from None
        except HttpError as exc:
            raise (SetupFailed if isinstance(exc, ClientLimit) else HttpError)(label_error(exc)) from exc
        register(*credentials.jar.by_name().values())
        inspect(responses)
        answers = [Answer(response.status, response.body, response.headers) for response in reversed(responses)]
        reason = read_refusal(answers[0], time.time())
        if why := _explain_refused_step(step, responses, reason):
            self.refusal = StepRefusal(label_error(why), reason)
            is_down = responses[-1].status >= HTTPStatus.INTERNAL_SERVER_ERROR
            raise (HttpError if is_down else SetupFailed)(self.refusal.message)
        for name, source in step.capture.items():
            value = next(
                filter(None, (capture_value(source, answer, credentials.jar.by_name()) for answer in answers)), ""
            )
            if not value:
                why = _("la respuesta no lleva «{name}» donde dice «capture»", name=clean(name))
                if reason.shows_error:
                    why = joined(why, "; ", reason.describe())
                self.refusal = StepRefusal(label_error(why), reason)
                raise SetupFailed(self.refusal.message)
            credentials.values[name] = value
            register(value)
        return responses


def _explain_refused_step(step: Setup, responses: Sequence[Response], reason: RefusalReason) -> str:
    """Return why a step failed, with the service's own words, or "". `reason` describes its last response."""
    statuses = [response.status for response in responses]
    has_error = statuses[-1] >= HTTPStatus.BAD_REQUEST
    is_expected = not set(statuses).isdisjoint(step.status) if step.status else not has_error
    is_disguised_limit = reason.is_limit_page and statuses == [HTTPStatus.OK]
    if is_expected and not is_disguised_limit:
        return ""
    if reason.kind is RefusalKind.RATE_LIMIT or reason.is_unexplained_error:
        return joined(reason.describe(), ". ", reason.advise())
    if reason.kind is RefusalKind.DUPLICATE or statuses[-1] >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return reason.describe()
    why = _(
        "responde {code} y se esperaba {expected}; revise sus credenciales",
        code=statuses[-1] if has_error else statuses[0],
        expected=", ".join(map(str, step.status)) or "2xx",
    )
    has_words = reason.shows_error or (has_error and reason.words)
    return joined(why, "; ", reason.describe()) if has_words else why


async def send_with_redirects(
    template: RequestTemplate, credentials: Credentials, request_id: str = "", *, follows: Sequence[int] = REDIRECTS
) -> list[Response]:
    """Send a request as a browser would, keeping the cookies of each response. Raises HttpError.

    Returns one response per redirect. A redirect to another origin is not followed.
    """
    built = Credentials(credentials.values).build(template, request_id)  # each hop gets its own cookies from the jar
    method = str(template.table.method)
    url = parse_url(built.url)
    headers = built.headers
    body = built.body
    connection = Connection(Destination(verify=not template.table.insecure), omit=template.omitted_headers)
    responses: list[Response] = []
    try:
        while True:
            hop_headers = cookies.add_cookies(headers, credentials.jar.format_header(url))
            response = await request(connection, method, url, hop_headers, body=body, final=REDIRECTS)
            responses.append(response)
            credentials.jar.update(url, response.headers)
            target = _find_redirect_url(url, response) if response.status in follows else None
            if target is None or len(responses) > MOST_REDIRECTS:
                return responses
            if response.status not in (HTTPStatus.TEMPORARY_REDIRECT, HTTPStatus.PERMANENT_REDIRECT):
                method = "GET"
                body = None
                headers = {name: value for name, value in headers.items() if name.lower() != "content-type"}
            url = target
    finally:
        await connection.close()


def _find_redirect_url(url: URL, response: Response) -> URL | None:
    try:
        target = join_url(url, response.headers["Location"])
        is_same = (target.scheme, target.port) == (url.scheme, url.port) or (url.scheme, target.scheme) == (
            "http",
            "https",
        )
    except KeyError, ValueError:
        return None
    return target if is_same and target.raw_host == url.raw_host else None
