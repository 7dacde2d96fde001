"""TLS trust and proxy selection, as the environment configures them, for probes, loads and alerts."""

import ipaddress
import ssl
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from yarl import URL

from comun.config.addresses import add_login_hint, is_loopback
from comun.config.settings import get_user_environment
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.reasons import reason

_BUNDLES = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")
# OpenSSL's own list, as in curl. Most builds of Python have a shorter one, without the ciphers of older TLS 1.2 sites.
# The security level, which also decides what keys and signatures a certificate may have, stays as it is.
CIPHERS = "DEFAULT"


def tls_context(*, verify: bool = True) -> ssl.SSLContext:
    """Return a context that trusts the system's authorities, certifi's and those that the environment names.

    Without `verify` it accepts any certificate. Raises ConfigurationError if a variable names a file without
    certificates.
    """
    bundles = _list_bundles() if verify else ()
    return _load_context(bundles, get_user_environment().get("SSL_CERT_DIR", ""), verify=verify)


def make_alert_context(*, verify: bool = True) -> ssl.SSLContext:
    """Return a new context like `tls_context`, for a library that changes it. No bad variable keeps an alert back."""
    context = _make_context(verify=verify)
    for name, path in _list_bundles():
        with suppress(ConfigurationError):
            _trust_bundle(context, name, path)
    return context


def _list_bundles() -> tuple[tuple[str, str], ...]:
    environment = get_user_environment()
    return tuple((name, environment[name]) for name in _BUNDLES if environment.get(name))


@lru_cache(maxsize=4)  # loading the certificates takes tens of milliseconds
def _load_context(bundles: tuple[tuple[str, str], ...], _directories: str, *, verify: bool) -> ssl.SSLContext:
    """OpenSSL reads SSL_CERT_DIR itself; the argument only keys the cache."""
    context = _make_context(verify=verify)
    context.set_alpn_protocols(["http/1.1"])
    for name, path in bundles:
        _trust_bundle(context, name, path)
    return context


def _make_context(*, verify: bool) -> ssl.SSLContext:
    import certifi  # noqa: PLC0415 needed for TLS only

    context = ssl.create_default_context()
    context.set_ciphers(CIPHERS)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # on since Python 3.13; it rejects chains that browsers accept
    if verify:
        context.load_verify_locations(certifi.where())
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _trust_bundle(context: ssl.SSLContext, name: str, path: str) -> None:
    try:
        if Path(path).is_dir():
            context.load_verify_locations(capath=path)
        else:
            context.load_verify_locations(path)
    except OSError as exc:
        message = _("{name}={path}: no se pueden leer certificados ({why})", name=name, path=path, why=reason(exc))
        raise ConfigurationError(message) from None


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


def proxy_for(scheme: str, host: str, port: int) -> str | None:
    """Return the proxy URL for a destination, or None to connect directly. Local addresses are never proxied.

    Raises ConfigurationError if HTTP_PROXY or HTTPS_PROXY is not the URL of an HTTP proxy.
    """
    host = host.lower().rstrip(".")
    if is_loopback(host) or host.endswith(".localhost") or host in ("0.0.0.0", "::"):  # noqa: S104 nothing is bound
        return None
    environment = get_user_environment()
    name = f"{scheme}_proxy" if f"{scheme}_proxy" in environment else f"{scheme}_proxy".upper()
    proxy = environment.get(name, "").strip()
    exceptions = environment.get("no_proxy") or environment.get("NO_PROXY", "")
    if not proxy or any(_is_excepted(entry, host, port) for entry in exceptions.lower().replace(",", " ").split()):
        return None
    proxy = proxy if "://" in proxy else f"http://{proxy}"
    with suppress(ValueError):
        url = URL(proxy)
        f"{url.user}{url.password}".encode("latin-1")  # aiohttp will encode them this way
        has_whole_login = "@" not in url.path_qs + url.fragment  # a proxy has no path
        if url.scheme in ("http", "https") and url.raw_host and url.port != 0 and has_whole_login:
            return proxy
    # The value is not shown: it may hold a password.
    message = _("{name}: debe ser la dirección de un proxy HTTP, como http://proxy:3128", name=name)
    raise ConfigurationError(add_login_hint(message, proxy))


def _is_excepted(entry: str, host: str, port: int) -> bool:
    """Match one entry of NO_PROXY: `*`, a domain with its subdomains, an address or a network, with optional port."""
    entry = entry.removesuffix(f":{port}").strip("[]")
    with suppress(ValueError):
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False)
    domain = entry.lstrip("*").strip(".")
    return entry == "*" or host == domain or host.endswith(f".{domain}")
