"""Find the application's processes that are no workers and may have effects: its web server, or an outbox's relay."""

import socket
from contextlib import suppress
from urllib.parse import urlsplit

import psutil

from celery_accounting.settings import PAUSES_VARIABLE
from experimento.journal.worker_records import read_beats, read_publishers
from experimento.processes.instance import BROKER, Instance, LocalInstance, find_instances
from experimento.system.reading import System

WEB_PROCESS = "web"  # the name that `init` gives the web server's `[[process]]`
RELAY_PROCESS = "relay"
_CONNECTION = 1.0  # seconds


def find_services(system: System) -> list[Instance]:
    """Return the instances that run `celery_accounting`. A file may also name a database or a proxy, for its faults."""
    publishers = [publisher.process for publisher in read_publishers(system.journals)]
    beats = [beat.process for beat in read_beats(system.journals)]
    names = [process.name for process in system.tables.process if process.name != BROKER and process.part != "child"]
    return [
        instance
        for name in names
        for instance in find_instances(system, name)
        if not instance.workers
        and not any(map(instance.has, beats))
        and (name in (WEB_PROCESS, RELAY_PROCESS) or _loads_agent(instance) or any(map(instance.has, publishers)))
    ]


def is_serving(system: System, *, timeout: float = 5.0) -> bool:
    """Return whether the server of the file's request answers within `timeout` seconds, or there is none.

    gunicorn and uvicorn take connections before they have loaded the application. `OPTIONS *` is HTTP's ping, and
    reaches no view. Any reaction counts, also that of a TLS port to plain text.
    """
    url = urlsplit(system.tables.put.url)
    try:
        if url.hostname:
            address = (url.hostname, url.port or (443 if url.scheme == "https" else 80))
            with socket.create_connection(address, _CONNECTION) as connection, suppress(ConnectionResetError):
                host = url.netloc.rpartition("@")[2]
                connection.settimeout(timeout)
                connection.sendall(f"OPTIONS * HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
                connection.recv(65_536)
    except (OSError, ValueError):
        return False
    return True


def has_opt_in(instance: Instance) -> bool:
    """Return whether an instance is known to run with pauses."""
    return (instance.read_environment() or {}).get(PAUSES_VARIABLE) == "1"


def _loads_agent(instance: Instance) -> bool:
    """Any program inherits the variable from the shell that started the application, so it must be Python too."""
    if "celery_accounting" not in (instance.read_environment() or {}).get("CELERY_LOADER", ""):
        return False
    with suppress(psutil.Error):
        return isinstance(instance, LocalInstance) and any("python" in one.exe().lower() for one in instance.tree)
    return False
