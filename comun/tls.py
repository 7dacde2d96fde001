"""The one builder of TLS contexts, for HTTPS, mail, Redis and RabbitMQ.

A context trusts the system's authorities, certifi's, those that the environment names and those of its own options.
Libraries that would build their own are given this one: see `comun/store/tls.py`, `comun/amqp_tls.py` and
`observatorio/watch/alerts/`.
"""

import logging
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any

from comun import files
from comun.config.settings import get_user_environment
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.reasons import reason

log = logging.getLogger(__name__)

_BUNDLES = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")
# OpenSSL's own list, as in curl. Most builds of Python have a shorter one, without the ciphers of older TLS 1.2 sites.
# The security level, which also decides what keys and signatures a certificate may have, stays as it is.
CIPHERS = "DEFAULT"


class BadTlsOption(ssl.SSLError):
    """Raised when a file or a value cannot go into a context. Clients treat it as a failed handshake."""

    def __init__(self, message: str) -> None:
        super().__init__(0, message)
        self.reason = message


@dataclass(frozen=True, slots=True)
class TlsOptions:
    """What a connection asks for besides the defaults. Files are in PEM format."""

    verify_mode: ssl.VerifyMode = ssl.CERT_REQUIRED
    check_hostname: bool = True
    ca_certs: str | None = None
    trusts_only_ca_certs: bool = False
    ca_path: str | None = None
    ca_data: str | bytes | None = None
    certfile: str | None = None  # the client's own certificate
    keyfile: str | None = None
    password: str | bytes | Callable[[], str | bytes] | None = field(default=None, repr=False)  # of the key
    min_version: int | None = None
    max_version: int | None = None
    ciphers: str | None = None
    added_flags: tuple[ssl.VerifyFlags, ...] = ()
    removed_flags: tuple[ssl.VerifyFlags, ...] = ()


def make_context(options: TlsOptions, on_bad_variable: Callable[[BadTlsOption], object]) -> ssl.SSLContext:
    """Return a new client context. Raises BadTlsOption.

    `on_bad_variable` is called for each variable that names a file without certificates, which is then skipped.
    """
    with _naming_files("ssl_ca_certs", options.ca_certs or ""):
        # Given a file, Python leaves out the system's authorities.
        context = ssl.create_default_context(cafile=options.ca_certs if options.trusts_only_ca_certs else None)
    context.check_hostname = options.check_hostname and options.verify_mode != ssl.CERT_NONE
    context.verify_mode = options.verify_mode
    # On since Python 3.13. It rejects what browsers and redis-cli accept, such as an authority without `keyUsage`.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    _apply_protocol_options(context, options)
    if options.verify_mode != ssl.CERT_NONE and not options.trusts_only_ca_certs:
        _trust_environment(context, on_bad_variable)
        _trust_options(context, options)
    if options.certfile or options.keyfile:
        with _naming_files("ssl_certfile, ssl_keyfile", f"{options.certfile or ''}, {options.keyfile or ''}"):
            context.load_cert_chain(options.certfile or "", options.keyfile, options.password)
    return context


def load_https_context(*, verify: bool = True) -> ssl.SSLContext:
    """Return the shared context of probes and loads. Without `verify` it accepts any certificate.

    Raises ConfigurationError if a variable names a file without certificates.
    """
    return _load_https_context(_choose_options(verify=verify), _read_variables())


def load_broker_context(options: TlsOptions) -> ssl.SSLContext:
    """Return the shared context of the connections with these options. Raises BadTlsOption.

    A bad variable only gets a warning: it may be meant for another program, and must not stop the monitor.
    """
    variables = _read_variables()
    paths = (*variables, options.ca_certs, options.ca_path, options.certfile, options.keyfile)
    signatures = tuple(files.read_signature(Path(path)) for path in paths if path)  # a renewed file is read again
    return _load_broker_context(options, (variables, signatures))


def make_alert_context(*, verify: bool = True, **_ignored: Any) -> ssl.SSLContext:
    """Return a new context, for a library that changes it. No bad variable keeps an alert back.

    It can stand in for `ssl.create_default_context(cafile=certifi.where())`.
    """
    return make_context(_choose_options(verify=verify), lambda _error: None)


def read_chain_expiry(session: ssl.SSLObject) -> float:
    """Return when the first certificate of a session's verified chain expires, in epoch seconds.

    A certificate that the server sent but the verification did not use is no part of that chain.
    """
    _leaf, *authorities = session.get_verified_chain()
    store = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # the standard library's only public decoder
    if authorities:
        store.load_verify_locations(cadata=b"".join(authorities))
    certificates = [session.getpeercert() or {}, *store.get_ca_certs()]
    return min(ssl.cert_time_to_seconds(str(certificate["notAfter"])) for certificate in certificates)


# Loading the certificates takes tens of milliseconds. `_sources` only keys the caches.


@lru_cache(maxsize=4)
def _load_https_context(options: TlsOptions, _sources: object) -> ssl.SSLContext:
    context = make_context(options, _refuse_variable)
    context.set_alpn_protocols(["http/1.1"])
    return context


@lru_cache(maxsize=32)
def _load_broker_context(options: TlsOptions, _sources: object) -> ssl.SSLContext:
    return make_context(options, lambda error: log.warning("%s", _("Aviso: {why}.", why=error.reason)))


def _read_variables() -> tuple[str | None, ...]:
    environment = get_user_environment()
    return tuple(environment.get(name) for name in (*_BUNDLES, "SSL_CERT_DIR"))


def _choose_options(*, verify: bool) -> TlsOptions:
    return TlsOptions(ssl.CERT_REQUIRED if verify else ssl.CERT_NONE)


def _refuse_variable(error: BadTlsOption) -> None:
    raise ConfigurationError(error.reason) from None


def _apply_protocol_options(context: ssl.SSLContext, options: TlsOptions) -> None:
    try:
        context.set_ciphers(options.ciphers or CIPHERS)
        if options.min_version is not None:
            context.minimum_version = ssl.TLSVersion(int(options.min_version))
        if options.max_version is not None:
            context.maximum_version = ssl.TLSVersion(int(options.max_version))
    except ssl.SSLError, ValueError:
        raise BadTlsOption(_("OpenSSL no conoce los cifrados o la versión que se piden")) from None
    for flag in options.added_flags:
        context.verify_flags |= flag
    for flag in options.removed_flags:
        context.verify_flags &= ~flag


def _trust_environment(context: ssl.SSLContext, on_bad_variable: Callable[[BadTlsOption], object]) -> None:
    """Trust certifi's authorities and those of the variables. OpenSSL reads SSL_CERT_DIR itself."""
    import certifi  # noqa: PLC0415 needed for TLS only

    context.load_verify_locations(certifi.where())
    environment = get_user_environment()
    for name in _BUNDLES:
        if path := environment.get(name):
            try:
                _trust_path(context, name, path)
            except BadTlsOption as exc:
                on_bad_variable(exc)


def _trust_options(context: ssl.SSLContext, options: TlsOptions) -> None:
    if options.ca_certs:
        _trust_path(context, "ssl_ca_certs", options.ca_certs)
    if options.ca_path:
        _trust_path(context, "ssl_ca_path", options.ca_path)
    if options.ca_data:
        with _naming_files("ssl_ca_data", "…"):
            context.load_verify_locations(cadata=options.ca_data)


def _trust_path(context: ssl.SSLContext, name: str, path: str) -> None:
    with _naming_files(name, path):
        if Path(path).is_dir():
            context.load_verify_locations(capath=path)
        else:
            context.load_verify_locations(path)


@contextmanager
def _naming_files(name: str, path: str) -> Iterator[None]:
    """Add the option and its value to an error, because OpenSSL's own names no file."""
    try:
        yield
    except OSError as exc:
        message = _("{name}={path}: no se pueden leer certificados ({why})", name=name, path=path, why=reason(exc))
        raise BadTlsOption(message) from None
