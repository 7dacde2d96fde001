"""Make redis-py take its TLS contexts from `comun.tls`.

It accepts no context, and its own rejects an authority without `keyUsage`. A subclass would not do: kombu, Celery's
result backend and the clients of sentinels each name redis-py's class.
"""

import ssl
from collections.abc import Callable
from typing import Any

from redis import connection as redis_connection

from comun.tls import TlsOptions, load_broker_context


def share_contexts() -> None:
    """Change every redis-py connection of this process. Calling it again changes nothing."""
    redis_connection.SSLConnection._build_ssl_context = _load_context  # type: ignore[method-assign]
    vars(redis_connection)["get_shared_ssl_context"] = _skip_cache


def split_tls_options(url: str) -> tuple[str, dict[str, Any]]:
    """Return a URL without its `ssl_…` options, and those as redis-py reads them. They verify unless it says not to.

    kombu would read some in another way, as `ssl_check_hostname=no`, and leave others as text.
    """
    location, _mark, query = url.partition("?")
    parameters = [parameter for parameter in query.split("&") if parameter]
    tls_query = "&".join(parameter for parameter in parameters if parameter.startswith("ssl_"))
    other_query = "&".join(parameter for parameter in parameters if not parameter.startswith("ssl_"))
    options = redis_connection.parse_url(f"redis://?{tls_query}")  # type: ignore[no-untyped-call]
    options["ssl_cert_reqs"] = ssl.VerifyMode[f"CERT_{options.get('ssl_cert_reqs', 'required').upper()}"]
    return f"{location}?{other_query}" if other_query else location, options


def _load_context(connection: Any) -> ssl.SSLContext:
    ca_data = connection.ca_data
    password = connection.certificate_password
    options = TlsOptions(
        verify_mode=connection.cert_reqs,
        check_hostname=bool(connection.check_hostname),
        ca_certs=connection.ca_certs,
        ca_path=connection.ca_path,
        ca_data=bytes(ca_data) if isinstance(ca_data, bytearray | memoryview) else ca_data,
        certfile=connection.certfile,
        keyfile=connection.keyfile,
        password=bytes(password) if isinstance(password, bytearray) else password,
        min_version=connection.ssl_min_version,
        ciphers=connection.ssl_ciphers,
        added_flags=tuple(connection.ssl_include_verify_flags or ()),
        removed_flags=tuple(connection.ssl_exclude_verify_flags or ()),
    )
    return load_broker_context(options)


def _skip_cache(build: Callable[[], ssl.SSLContext], *_key: object) -> ssl.SSLContext:
    """redis-py's cache would not notice a change in all of our sources of trust."""
    return build()
