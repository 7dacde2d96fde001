"""Tell a redirect that answers a request from one that corrects its address or asks for a login."""

import re
from collections.abc import Collection
from http import HTTPStatus
from typing import NamedTuple

from yarl import URL

from celery_accounting.credentials import holds_secret
from comun.http.client import REDIRECTS, Response, join_url
from comun.i18n.language import _
from comun.secrets import MASK, mask_url
from comun.text import clean

_MAX_ADDRESS = 300  # characters
_PATH_PARAMETER = re.compile(r";[^/]*")  # such as `;jsessionid=…`
_LANGUAGE = re.compile(
    r"(?:ar|bg|ca|cs|da|de|el|en|es|et|eu|fa|fi|fr|gl|he|hi|hr|hu|it|ja|ko|lt|lv|nb|nl|pl|pt|ro|ru|sk|sl|sr|sv|th|tr|uk"
    r"|vi|zh)(?:[-_][A-Za-z]{2,4})?"
)
_LOGIN_WORD = r"log[-_]?[io]n|sign[-_]?[io]n|sso|iniciar[-_]?sesion|ingresar"
_LOGIN_PAGE = re.compile(rf"(?:wp-|users?[-_])?(?:{_LOGIN_WORD})(?:[.;].*)?", re.IGNORECASE)
_LOGIN_HINT = re.compile(
    rf"(?:.*[-_])?(?:{_LOGIN_WORD}|o?auth2?|authori[sz]e|authenticat(?:e|ion)|saml2?|cas|sess?ions?|acceso|entrar)"
    r"(?:[-_]?(?:form|page|required|expired))?(?:[.;].*)?",
    re.IGNORECASE,
)
_RETURN_PARAMETER = re.compile(r"next|return_?(?:to|url)", re.IGNORECASE)
FAILURE_WORDS = ("maintenance", "mantenimiento", "error", "fail(?:ed|ure)?", "declined", "denied", "rechazad[oa]")
_FAILURE_PAGE = re.compile(rf"(?:.*[-_])?(?:{'|'.join(FAILURE_WORDS)})(?:[.;].*)?", re.IGNORECASE)
SUCCESS_PAGE = re.compile(
    r"(?:thanks|thank[-_]?you|success|done|ok|created|confirm(?:ed|ation)|gracias)(?:\.html?)?", re.IGNORECASE
)


class Redirect(NamedTuple):
    """A redirect, with its Location resolved."""

    status: int
    source: URL
    target: URL
    location: str  # as the server wrote it

    @property
    def address(self) -> str:
        """The target for display, without its query or any secret."""
        address = mask_url(_PATH_PARAMETER.sub("", str(self.target)))
        segments = [MASK if holds_secret(segment) and "@" not in segment else segment for segment in address.split("/")]
        return clean("/".join(segments), _MAX_ADDRESS)

    @property
    def is_correction(self) -> bool:
        """Whether only slashes, the scheme, `www.` or a language prefix change. A redirect to itself is none."""
        source = self.source
        target = self.target
        if _identify_page(source) != _identify_page(target) and not self._adds_language():
            return False
        has_new_query = not set(target.query.items()) <= set(source.query.items())
        if has_new_query and self.status in (HTTPStatus.FOUND, HTTPStatus.SEE_OTHER):  # such as `?created=7`
            return False
        return (source.scheme, source.host, source.path) != (target.scheme, target.host, target.path)

    @property
    def may_be_login(self) -> bool:
        """Whether the new parts of the address suggest a login page."""
        return self._has_new_part(_LOGIN_HINT) or (bool(self._list_return_addresses()) and not self._shows_result())

    @property
    def may_be_failure(self) -> bool:
        """Whether the new parts of the address suggest an error or maintenance page."""
        return self._has_new_part(_FAILURE_PAGE) or self.target.query.get("error", "") not in ("", "0", "false")

    def is_login(self, logins: Collection[str] = ()) -> bool:
        """Return whether the target is clearly a login page. `logins` has the paths of the set-up's forms."""
        if self.target.path.rstrip("/") in logins:
            return True
        if self._shows_result():
            return False
        own_path = self.source.path.rstrip("/")
        paths = [re.sub(r"^\w+://[^/]*|\?.*", "", address).rstrip("/") for address in self._list_return_addresses()]
        return own_path in paths or self._has_new_part(_LOGIN_PAGE)

    def is_misdirected(self, method: str) -> bool:
        """Return whether the request went to the wrong address. No form answers with a permanent redirect."""
        has_moved = self.status in (HTTPStatus.MOVED_PERMANENTLY, HTTPStatus.PERMANENT_REDIRECT)
        return self.is_correction or (has_moved and method not in ("GET", "HEAD"))

    def _adds_language(self) -> bool:
        site, segments = _identify_page(self.target)
        has_language = bool(segments and _LANGUAGE.fullmatch(segments[0]))
        is_same_page = (site, segments[1:]) == _identify_page(self.source)
        return has_language and is_same_page and self.status != HTTPStatus.SEE_OTHER

    def _has_new_part(self, pattern: re.Pattern[str]) -> bool:
        new_parts = {self.target.host, *self.target.parts} - {self.source.host, *self.source.parts}
        return any(pattern.fullmatch(part or "") for part in new_parts)

    def _shows_result(self) -> bool:
        return self._has_new_part(SUCCESS_PAGE) or self.target.path.rstrip("/").rpartition("/")[2].isdecimal()

    def _list_return_addresses(self) -> list[str]:
        new_query = set(self.target.query.items()) - set(self.source.query.items())
        return [value for name, value in new_query if _RETURN_PARAMETER.fullmatch(name)]

    def describe(self) -> str:
        return _("La respuesta {code} redirige a {url}", code=self.status, url=self.address)

    def explain_correction(self, command: str = "") -> str:
        """Return why a correction is no answer, and the `command` to run instead if it is known."""
        cause = _(
            "La redirección {code} solo corrige la dirección: no prueba que se atendiera la petición.", code=self.status
        )
        if command:
            return _("{cause} Repita con la dirección correcta:\n{command}", cause=cause, command=command)
        return _("{cause} Repita con esta dirección en el comando curl: {url}", cause=cause, url=self.address)

    def explain_risk(self) -> str:
        """Return a warning about counting this redirect as success."""
        if self.may_be_login:
            return _(
                "Parece una página de inicio de sesión, y el archivo contará esa redirección como éxito. Si la "
                "petición necesita una sesión, ponga antes la del inicio de sesión en otro --curl."
            )
        if self.may_be_failure:
            return _(
                "Parece una página de error o de mantenimiento, y cuenta como éxito. "
                "Compruebe que la petición funciona."
            )
        return _(
            "El archivo contará esa redirección y las parecidas como éxito, sin seguirlas. Compruebe que «redirect» no "
            "admite las de un fallo. Si la petición debía ir a esa dirección, póngala en el comando curl y repita con "
            "--force."
        )


def read_redirect(response: Response) -> Redirect | None:
    """Return a response's redirect; None if it has no valid one."""
    location = response.headers.get("Location")
    if response.status not in REDIRECTS or location is None or response.url is None:
        return None
    try:
        target = join_url(response.url, location)
        target.host, target.port  # noqa: B018 validates them
    except ValueError:
        return None
    return Redirect(response.status, response.url, target, location)


def _identify_page(url: URL) -> tuple[str, list[str]]:
    site = (url.host or "").removeprefix("www.")
    return site, [segment for segment in url.path.split("/") if segment]
