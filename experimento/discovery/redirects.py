"""Tell a redirect that answers a request from one that only corrects its address."""

import re
from http import HTTPStatus
from typing import NamedTuple

from yarl import URL

from comun.http.client import LOGIN_ADDRESS, REDIRECTS, Response, join_url
from comun.i18n.language import _
from comun.secrets import MASK, mask_url
from comun.text import clean
from experimento.discovery.vault import holds_secret

_MAX_ADDRESS = 300  # characters
_PATH_PARAMETER = re.compile(r";[^/]*")  # such as `;jsessionid=…`


class Redirect(NamedTuple):
    """A redirect, with its Location resolved."""

    status: int
    source: URL
    target: URL

    @property
    def address(self) -> str:
        """The target for display, without its query or any secret."""
        address = mask_url(_PATH_PARAMETER.sub("", str(self.target)))
        segments = [MASK if holds_secret(segment) and "@" not in segment else segment for segment in address.split("/")]
        return clean("/".join(segments), _MAX_ADDRESS)

    @property
    def is_correction(self) -> bool:
        """Whether only slashes, the scheme or `www.` change. A form that redirects to itself changes nothing."""
        source = self.source
        target = self.target
        if _identify_page(source) != _identify_page(target):
            return False
        has_new_query = not set(target.query.items()) <= set(source.query.items())
        if has_new_query and self.status in (HTTPStatus.FOUND, HTTPStatus.SEE_OTHER):  # such as `?created=7`
            return False
        return (source.scheme, source.host, source.path) != (target.scheme, target.host, target.path)

    @property
    def may_be_login(self) -> bool:
        """Whether the new parts of the address suggest a login page."""
        old_parts = {self.source.host, *self.source.parts}
        new_parts = [part for part in (self.target.host or "", *self.target.parts) if part not in old_parts]
        return bool(LOGIN_ADDRESS.search("/".join(new_parts).lower()))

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
        return _(
            "El archivo contará esa redirección como éxito, sin seguirla. Si la petición debía ir a esa dirección, "
            "póngala en el comando curl y repita con --force."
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
    return Redirect(response.status, response.url, target)


def _identify_page(url: URL) -> tuple[str, list[str]]:
    site = (url.host or "").removeprefix("www.")
    return site, [segment for segment in url.path.split("/") if segment]
