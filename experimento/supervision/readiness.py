"""Notify systemd that the suite has started, as a unit with `Type=notify` expects. See sd_notify(3)."""

import socket
from collections.abc import Callable

from comun.i18n.language import _
from comun.reasons import reason

SEND_TIMEOUT = 5.0  # seconds; a send blocks while the receiver's queue is full


class ReadinessNotifier:
    """The supervisor's companion that lets `systemctl start` return.

    Companions start once the settings are valid and `status` can find the suite. It does not wait for the processes:
    if the broker is down, systemd would time out and kill the supervisor that has to send the alert.
    """

    def __init__(self, address: str) -> None:
        """`address` is a socket's path, or `@name` in Linux's abstract namespace."""
        self._address = address

    def start(self, say: Callable[[str], object]) -> None:
        try:
            _send_datagram(self._address, b"READY=1")
        except OSError as exc:
            say(
                _(
                    "No se puede avisar del arranque a systemd en NOTIFY_SOCKET={address}: {reason}.",
                    address=self._address,
                    reason=reason(exc),
                )
            )

    def stop(self) -> None:
        """Do nothing: systemd sees the process exit."""


def _send_datagram(address: str, message: bytes) -> None:
    is_abstract = address.startswith("@")
    destination = "\0" + address[1:] if is_abstract else address
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.settimeout(SEND_TIMEOUT)
        sender.sendto(message, destination)
