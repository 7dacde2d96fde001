"""Make py-amqp take its TLS contexts from `comun.tls`. It accepts no context, and kombu names its classes."""

import socket
import ssl
from typing import Any

from amqp.transport import SSLTransport

from comun.tls import TlsOptions, load_broker_context

_SETTINGS = {
    *("ca_certs", "ca_path", "certfile", "keyfile", "cert_reqs", "server_hostname", "check_hostname", "ciphers"),
    *("ssl_version", "tls_minimum_version", "tls_maximum_version"),
    *("server_side", "do_handshake_on_connect", "suppress_ragged_eofs"),  # these change nothing for our clients
}


def share_contexts() -> None:
    """Change every py-amqp connection of this process. Calling it again changes nothing."""
    SSLTransport._wrap_socket_sni = _wrap_socket


def _wrap_socket(_transport: object, sock: socket.socket, **settings: Any) -> ssl.SSLSocket:
    """Wrap a socket as kombu's `ssl` settings ask. As in py-amqp, only a `server_hostname` has the name checked."""
    if unknown := settings.keys() - _SETTINGS:
        raise TypeError(f"unexpected TLS settings: {', '.join(sorted(unknown))}")
    hostname = settings.get("server_hostname")
    verify_mode = settings.get("cert_reqs")
    if verify_mode is None:
        # Python's older protocol constants, such as PROTOCOL_TLSv1_2, verify nothing by default.
        is_old_protocol = settings.get("ssl_version") not in (None, ssl.PROTOCOL_TLS_CLIENT)
        verify_mode = ssl.CERT_NONE if is_old_protocol and hostname is None else ssl.CERT_REQUIRED
    checks_hostname = hostname is not None and settings.get("check_hostname", True)
    options = TlsOptions(
        verify_mode=verify_mode,
        check_hostname=checks_hostname,
        ca_certs=settings.get("ca_certs"),
        # Without a name to check, public authorities would let in anyone's certificate.
        trusts_only_ca_certs=bool(settings.get("ca_certs")) and not checks_hostname,
        ca_path=settings.get("ca_path"),
        certfile=settings.get("certfile"),
        keyfile=settings.get("keyfile"),
        min_version=settings.get("tls_minimum_version"),
        max_version=settings.get("tls_maximum_version"),
        ciphers=settings.get("ciphers"),
    )
    return load_broker_context(options).wrap_socket(sock, server_hostname=hostname, do_handshake_on_connect=False)
