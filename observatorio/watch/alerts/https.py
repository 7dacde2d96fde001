"""Give `requests` the TLS settings of the probes. Importing this takes 50 ms."""

from functools import partial
from typing import Any

import requests

from comun.tls import make_alert_context


def request(method: str, url: str, **options: Any) -> requests.Response:
    """Do as `requests.request` does."""
    with requests.Session() as session:
        configure_tls(session)
        return session.request(method, url, **options)


def configure_tls(session: requests.Session) -> None:
    """Configure the session's adapter in place, because a plugin of Apprise may have mounted its own."""
    adapter: Any = session.get_adapter("https://")
    adapter.build_connection_pool_key_attributes = partial(_add_context, adapter)


def _add_context(adapter: Any, prepared: requests.PreparedRequest, verify: bool | str, cert: Any = None) -> Any:
    host, options = type(adapter).build_connection_pool_key_attributes(adapter, prepared, verify, cert)
    if host["scheme"] == "https":
        options["ssl_context"] = make_alert_context(verify=bool(verify))
    return host, options
