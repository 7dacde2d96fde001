"""Classify failed HTTP requests by cause: the service (`HttpError`) or this client (`ClientLimit`)."""

import errno
import ssl
from http import HTTPStatus

import aiohttp

from comun.errors import SuiteError
from comun.i18n.language import N_, _
from comun.reasons import UNKNOWN_HOST, is_exhausted, is_unknown_issuer, reason
from comun.text import clean

_CLOSED = N_("el servicio la cerró")
_NO_PORTS = N_("no quedan puertos libres en este equipo")
_ERRNO_MESSAGES = {
    errno.ECONNABORTED: _CLOSED,
    errno.ECONNRESET: _CLOSED,
    errno.EPIPE: _CLOSED,
    errno.EADDRINUSE: _NO_PORTS,
    errno.EADDRNOTAVAIL: _NO_PORTS,
}
# aiohttp raises one error type for every parse failure. Only this text distinguishes a non-HTTP response from one that
# browsers may accept. If it changes, both become a ClientLimit; tests/integration/comun/test_http_client.py checks it.
_NOT_HTTP = "Bad status line"


class HttpError(SuiteError):
    """Raised when a request gets no complete response; the text is the reason, without the URL."""

    def __init__(self, *args: object, detail: str = "") -> None:
        """`detail` is a language-neutral summary, for reasons that the underlying error does not give."""
        super().__init__(*args)
        self.detail = detail


class ClientLimit(HttpError):
    """Raised when this client, its machine or its proxy ends a request, which says nothing about the service."""


class RedirectLimit(ClientLimit):
    """Raised for a redirect that this client does not follow, or whose destination is no evidence of success."""


def translate(exc: Exception, *, proxied: bool = False) -> HttpError:
    """Convert an error of aiohttp or of the operating system."""
    if isinstance(exc, aiohttp.ClientHttpProxyError):
        # With a 5xx the proxy reports that it cannot reach the service.
        kind = HttpError if exc.status >= HTTPStatus.INTERNAL_SERVER_ERROR else ClientLimit
        return kind(_("el proxy responde {code}", code=exc.status), detail=f"proxy: HTTP {exc.status}")
    if proxied and isinstance(exc, aiohttp.ClientConnectorError) and not isinstance(exc, aiohttp.ClientSSLError):
        return ClientLimit(_("no se llega al proxy: {why}", why=describe(exc)), detail="proxy")
    if isinstance(exc, aiohttp.ClientResponseError) and not exc.message.startswith(_NOT_HTTP):
        detail = clean(exc.message.partition("\n")[0].partition(": b")[0], 80)  # the rest quotes the response
        return ClientLimit(_("no admite las cabeceras de la respuesta ({why})", why=detail), detail="HTTP headers")
    is_invalid_request = isinstance(exc, ValueError) and not isinstance(exc, OSError)
    return (ClientLimit if is_invalid_request or is_exhausted(exc) else HttpError)(describe(exc))


def describe(exc: BaseException) -> str:
    """Return the reason of a failed request in the user's language."""
    if isinstance(exc, aiohttp.ClientConnectorDNSError) and not is_exhausted(exc):
        return _(UNKNOWN_HOST)
    if isinstance(exc, aiohttp.ClientConnectorError):
        exc = exc.certificate_error if isinstance(exc, aiohttp.ClientConnectorCertificateError) else exc.os_error
    if isinstance(exc, ssl.SSLCertVerificationError) and is_unknown_issuer(exc):
        detail = exc.verify_message
        return _("certificado no válido ({why}); una autoridad propia va en SSL_CERT_FILE", why=detail)
    if isinstance(exc, aiohttp.ServerDisconnectedError | aiohttp.ClientPayloadError):
        return _(_CLOSED)
    if isinstance(exc, aiohttp.ClientResponseError):
        return _("la respuesta no es HTTP ({why})", why=exc.message)
    if isinstance(exc, OSError):
        message = _ERRNO_MESSAGES.get(exc.errno or 0)
        return _(message) if message else reason(exc) or type(exc).__name__
    return str(exc) or type(exc).__name__
