"""An application's broker address and settings, translated into kombu connections."""

import json
import re
import ssl
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

from kombu.connection import Connection
from kombu.transport.redis import SentinelChannel
from kombu.utils.url import parse_ssl_cert_reqs
from redis.connection import URL_QUERY_ARGUMENT_PARSERS

from comun import amqp_tls
from comun.brokers.sockets import RacingConnection
from comun.config import addresses
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.store import tls as redis_tls

amqp_tls.share_contexts()
redis_tls.share_contexts()

REDIS = ("redis://", "rediss://", "unix://", "redis+socket://", "socket://", "sentinel://")
RABBITMQ = ("amqp://", "amqps://", "pyamqp://", "librabbitmq://")
_TLS_FILES = ("ca_certs", "certfile", "keyfile")  # Redis spells them with the prefix `ssl_`
_ALIASES = {"unix": "redis+socket", "socket": "redis+socket", "librabbitmq": "pyamqp"}
_KOMBU_QUERY = ("virtual_host", "userid", "password", "login_method", "credential_provider")
_REDIS_PY_QUERY = {"username": "userid", "db": "virtual_host"}  # redis-py's name → kombu's
# Options that only tune the application's own client.
_IGNORED_QUERY = {*URL_QUERY_ARGUMENT_PARSERS, "heartbeat", "connect_timeout", "decode_responses", "encoding"}
_DEFAULT_MASTER = "mymaster"


@dataclass(frozen=True, slots=True)
class BrokerAddress:
    """Celery's `broker_url`, `broker_transport_options` and `broker_use_ssl`."""

    url: str = field(repr=False)
    options: Mapping[str, Any] = field(default_factory=dict, repr=False)
    tls: Mapping[str, Any] | bool = False

    @property
    def is_redis(self) -> bool:
        return self.url.lower().startswith(REDIS)

    @property
    def is_rabbitmq(self) -> bool:
        return self.url.lower().startswith(RABBITMQ)

    def within(self, folder: Path) -> BrokerAddress:
        """Return the address with the certificate paths in `tls` resolved relative to `folder`."""
        if isinstance(self.tls, bool):
            return self
        paths = {name: value for name, value in self.tls.items() if name.removeprefix("ssl_") in _TLS_FILES}
        return replace(self, tls={**self.tls, **{name: str(folder / str(path)) for name, path in paths.items()}})

    def without_restoring(self) -> BrokerAddress:
        """Return the address for a connection that waits for replies.

        While it waits, kombu returns the unacknowledged messages of a Redis to their queues, after a visibility
        timeout that need not be the application's. This address turns that off.
        """
        return replace(self, options={**self.options, "ack_emulation": False}) if self.is_redis else self

    def connections(self, timeout: float) -> list[Connection]:
        """Return one unopened connection for each server of a failover list; a list of sentinels is one server.

        `timeout` (seconds) bounds connecting, with DNS, and each reply.
        Raises ConfigurationError, which never quotes the address.
        """
        urls = [url.strip() for url in self.url.split(";") if url.strip()]
        try:
            if any(map(_has_unescaped_login, urls)):
                raise ValueError("unencoded password")
            if not (self.is_redis or self.is_rabbitmq):
                return [self._build_connection([url], dict(self.options), self.tls, timeout) for url in urls]
            if self.url.startswith("sentinel://"):
                return [
                    self._build_from_urls(
                        [host_url for url in urls for host_url in _split_sentinel_hosts(url)], timeout
                    )
                ]
            return [self._build_from_urls([url], timeout) for url in urls]
        except ValueError, TypeError, LookupError, ImportError:
            raise ConfigurationError(
                _("kombu no entiende la dirección del broker; {escapes}", escapes=addresses.describe_login_escapes())
            ) from None

    def _build_from_urls(self, urls: list[str], timeout: float) -> Connection:
        """Build a connection, splitting the URL query into kombu parameters, transport options and TLS settings."""
        options = dict(self.options)
        tls = dict(self.tls) if isinstance(self.tls, Mapping) else {}
        has_tls_sentinels = False
        kombu_urls = []
        for url in urls:
            scheme, _slashes, rest = url.partition("://")
            location, _mark, query = rest.partition("?")
            if "@" in query.partition("=")[0] or "#" in location:
                raise ValueError("unencoded password")
            kombu_query = {}
            for name, value in parse_qsl(query):
                if name.startswith("ssl_"):
                    tls[name] = value
                elif (scheme, name, value) == ("sentinel", "tls", "true"):  # the suite's own syntax
                    has_tls_sentinels = True
                    tls.setdefault("ssl_cert_reqs", ssl.CERT_REQUIRED)
                elif name in ("sentinel_username", "sentinel_password"):  # likewise
                    options["sentinel_kwargs"] = {name.partition("_")[2]: value, **options.get("sentinel_kwargs", {})}
                elif name in _KOMBU_QUERY or (self.is_redis and name in _REDIS_PY_QUERY):
                    kombu_query[_REDIS_PY_QUERY.get(name, name)] = value
                elif name in ("primary", *SentinelChannel.from_transport_options) and name not in _IGNORED_QUERY:
                    options.setdefault("master_name" if name == "primary" else name, _parse_option(name, value))
                elif name not in _IGNORED_QUERY:
                    raise ConfigurationError(_("la dirección del broker tiene una opción que kombu no conoce"))
            scheme = _ALIASES.get(scheme.lower(), scheme.lower())
            if scheme in ("redis", "rediss") and "virtual_host" in kombu_query:  # kombu takes it from the path alone
                location = f"{location.partition('/')[0]}/{kombu_query.pop('virtual_host')}"
            kombu_urls.append(f"{scheme}://{location}" + (f"?{urlencode(kombu_query)}" if kombu_query else ""))
        timeouts = ("socket_timeout", "socket_connect_timeout") if self.is_redis else ("read_timeout", "write_timeout")
        options |= dict.fromkeys(timeouts, timeout)
        if self.url.startswith("sentinel://"):
            options.setdefault("master_name", _DEFAULT_MASTER)
            sentinel_tls = {"ssl": True, **dict(self._convert_tls(tls))} if has_tls_sentinels else {}
            defaults = {**dict.fromkeys(timeouts, timeout), "retry": None, **sentinel_tls}
            options["sentinel_kwargs"] = {**defaults, **options.get("sentinel_kwargs", {})}
        if self.is_redis and self.tls is True and not tls:
            tls["ssl_cert_reqs"] = ssl.CERT_NONE  # as kombu does for rediss:// without options
        return self._build_connection(kombu_urls, options, dict(self._convert_tls(tls)) or self.tls is True, timeout)

    def _convert_tls(self, settings: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
        """Yield TLS settings under the transport's names, converting text values to Python constants."""
        for name, raw_value in settings.items():
            bare_name = name.removeprefix("ssl_")
            value = raw_value
            if bare_name == "cert_reqs" and isinstance(raw_value, str):
                try:
                    value = parse_ssl_cert_reqs(raw_value.removeprefix("ssl."))
                except KeyError:
                    message = _("{name} debe ser CERT_REQUIRED, CERT_OPTIONAL o CERT_NONE", name=name)
                    raise ConfigurationError(message) from None
            elif bare_name == "check_hostname" and isinstance(raw_value, str):
                value = raw_value.lower() != "false"
            yield f"ssl_{bare_name}" if self.is_redis else name if bare_name == "version" else bare_name, value

    @staticmethod
    def _build_connection(urls: list[str], options: dict[str, Any], tls: Any, timeout: float) -> Connection:
        return RacingConnection(  # type: ignore[no-untyped-call]
            ";".join(urls), transport_options=options, ssl=tls, connect_timeout=timeout
        )


def add_key_prefix(options: Mapping[str, Any], prefix: str) -> dict[str, Any]:
    """Return transport options with this `global_keyprefix`, unless it is empty."""
    return {**options, "global_keyprefix": prefix} if prefix else dict(options)


def _has_unescaped_login(url: str) -> bool:
    """Recognise what kombu would misread, or fail on only when it connects. A `;` in a password leaves no scheme."""
    return addresses.has_cut_login(url) or not addresses.can_split(url) or ("@" in url and "://" not in url)


def _split_sentinel_hosts(url: str) -> list[str]:
    """Expand the suite's `sentinel://one,two/0` syntax into one URL per host, as kombu expects."""
    match = re.fullmatch(r"(sentinel://(?:[^/?#]*@)?)([^/?#]*)(.*)", url)
    return [f"{match[1]}{host}{match[3]}" for host in match[2].split(",")] if match else [url]


def _parse_option(name: str, text: str) -> Any:
    """Parse a transport option from a URL query: names and prefixes as text, everything else as JSON."""
    is_text = name in ("primary", "sep", "queue_order_strategy") or name.endswith(("_name", "_key", "keyprefix"))
    return text if is_text else json.loads(text)
