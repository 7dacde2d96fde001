"""Translated descriptions of operating system errors."""

import errno
import socket
import ssl
from collections.abc import Iterator

from comun.i18n.language import N_, _

WORDS = {
    errno.EACCES: N_("permiso denegado"),
    errno.EADDRNOTAVAIL: N_("esa dirección no es de esta máquina"),
    errno.ECONNREFUSED: N_("nadie escucha en esa dirección"),
    errno.EEXIST: N_("ya hay otra cosa con ese nombre"),
    errno.EHOSTUNREACH: N_("equipo inalcanzable"),
    errno.EILSEQ: N_("el nombre no es UTF-8"),
    errno.EISDIR: N_("es un directorio y debería ser un archivo"),
    errno.ELOOP: N_("es un enlace, y los enlaces no se siguen"),
    errno.EMFILE: N_("este proceso no puede abrir más archivos (ulimit -n)"),
    errno.ENAMETOOLONG: N_("el nombre es demasiado largo"),
    errno.ENETUNREACH: N_("red inalcanzable"),
    errno.ENOENT: N_("no existe"),
    errno.ENOSPC: N_("disco lleno"),
    errno.ENOTDIR: N_("no es un directorio"),
    errno.ENXIO: N_("no es un archivo normal"),  # a socket, or a FIFO that nobody reads
    errno.EROFS: N_("sistema de archivos de solo lectura"),
}
UNKNOWN_HOST = N_("nombre de equipo desconocido")
SILENT_DNS = N_("el DNS no responde")
DAMAGED = N_("el archivo está dañado")
LOCKED = N_("otro programa lo tiene bloqueado")
DURING_LOOKUP = "cancelled during a DNS lookup"  # a note on a CancelledError
_MAX_CHAINED = 8  # exceptions examined in one chain
_UNKNOWN_ISSUER_CODES = (2, 18, 19, 20, 21)  # OpenSSL's X509_V_ERR_… for a self-signed or unknown issuer
_EXHAUSTED = {errno.EMFILE, errno.ENFILE, errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.ENOBUFS, errno.ENOMEM}
_EXHAUSTED |= {errno.EAGAIN, 10024, 10048, 10055}  # Winsock's EMFILE, EADDRINUSE and ENOBUFS


class LookupTimeout(socket.gaierror):
    """Raised when DNS does not answer in time. Clients treat it as the resolver's own failure."""

    def __init__(self, seconds: float) -> None:
        super().__init__(socket.EAI_AGAIN, "the lookup timed out")
        self.seconds = seconds


def walk_exceptions(exc: BaseException) -> Iterator[BaseException]:
    """Yield an exception and then those that led to it."""
    current: BaseException | None = exc
    for _depth in range(_MAX_CHAINED):
        if current is None:
            return
        yield current
        current = current.__cause__ or (None if current.__suppress_context__ else current.__context__)


def is_lookup_timeout(exc: BaseException) -> bool:
    """Tell whether the time ran out while DNS had yet to answer."""
    return any(
        isinstance(error, LookupTimeout) or DURING_LOOKUP in getattr(error, "__notes__", ())
        for error in walk_exceptions(exc)
    )


def is_refusal(exc: OSError) -> bool:
    """Tell whether any address of a name refused the connection."""
    # When the addresses fail in different ways, aiohappyeyeballs keeps the error numbers only in the text.
    return isinstance(exc, ConnectionRefusedError) or f"[Errno {errno.ECONNREFUSED}]" in str(exc)


def is_exhausted(exc: BaseException) -> bool:
    """Tell whether this machine ran out of descriptors, ports, buffers, memory or processes."""
    return isinstance(exc, OSError) and exc.errno in _EXHAUSTED


def find_os_error(exc: BaseException) -> OSError | None:
    """Return the outermost OSError among an exception and those that led to it."""
    cause: BaseException | None = exc
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__ or cause.__context__
    return cause


def is_unknown_issuer(exc: BaseException) -> bool:
    """Tell whether trusting another authority would cure an error. It would not cure a wrong name or a past date."""
    return getattr(exc, "verify_code", None) in _UNKNOWN_ISSUER_CODES


def reason(exc: OSError) -> str:
    """Return the cause of an OSError in the current language, without the path or address."""
    if is_lookup_timeout(exc):
        return _(SILENT_DNS)
    if isinstance(exc, socket.gaierror):
        return _(UNKNOWN_HOST)
    if isinstance(exc, ssl.SSLError):  # its errno is not an operating system code
        return _describe_tls_error(exc)
    text = WORDS.get(errno.ECONNREFUSED if is_refusal(exc) else exc.errno or 0)
    return _(text) if text else exc.strerror or str(exc)


def _describe_tls_error(exc: ssl.SSLError) -> str:
    detail = getattr(exc, "verify_message", "").rstrip(".") or getattr(exc, "reason", None) or exc.strerror or exc
    line = _("fallo de TLS ({why})", why=detail)
    return _("{line}; una autoridad propia va en SSL_CERT_FILE", line=line) if is_unknown_issuer(exc) else line


def describe_error(exc: OSError) -> str:
    """Format an OSError as `path: reason`."""
    path = exc.filename2 or exc.filename  # filename2 is the target of a rename
    return f"{path}: {reason(exc)}" if path else reason(exc)
