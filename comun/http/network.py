"""Proxy selection, as the environment configures it, for probes, loads and alerts."""

import ipaddress
from contextlib import suppress

from yarl import URL

from comun.config.addresses import add_login_hint, is_loopback
from comun.config.settings import get_user_environment
from comun.errors import ConfigurationError
from comun.i18n.language import _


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
