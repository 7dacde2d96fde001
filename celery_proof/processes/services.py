"""Tell the roles of an application's processes apart: workers, beat, the broker and services.

A service is any other process that may have effects, such as a web server or a relay.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import psutil

from celery_accounting.settings import PAUSES_VARIABLE
from comun import network
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.journal.loaded_files import list_loaded_files
from experimento.journal.worker_records import read_beats, read_publishers
from experimento.journal.workers import Worker
from experimento.processes.find import find_instances, list_application_tables
from experimento.processes.instance import BROKER, Instance
from experimento.processes.local import LocalInstance
from experimento.system.reading import System

WEB_PROCESS = "web"  # the name that `init` gives the web server's `[[process]]`
RELAY_PROCESS = "relay"
_CONNECT_TIMEOUT = 1.0  # seconds


def find_services(system: System) -> list[Instance]:
    """Return the instances that run `celery_accounting`, apart from workers and beat.

    This leaves out a database or a proxy, which a file may name for its faults.
    """
    publishers = [publisher.process for publisher in read_publishers(system.journals)]
    beats = [beat.process for beat in read_beats(system.journals)]

    def is_service(instance: Instance) -> bool:
        if instance.workers or any(map(instance.has, beats)):
            return False
        if instance.process.name in (WEB_PROCESS, RELAY_PROCESS):
            return True
        return _loads_agent(instance) or any(map(instance.has, publishers))

    services: list[Instance] = []
    for process in list_application_tables(system):
        services += filter(is_service, find_instances(system, process.name))
    return services


def is_serving(system: System, *, timeout: float = 5.0) -> bool:
    """Return whether the server of the file's request answers within `timeout` seconds, or there is none.

    gunicorn and uvicorn take connections before they have loaded the application. `OPTIONS *` is HTTP's ping, and
    reaches no view. Any reaction counts, also that of a TLS port to plain text.
    """
    url = urlsplit(system.tables.put.url)
    try:
        if url.hostname:
            default_port = 443 if url.scheme == "https" else 80
            connection = network.connect(url.hostname, url.port or default_port, _CONNECT_TIMEOUT)
            with connection, suppress(ConnectionResetError):
                host = url.netloc.rpartition("@")[2]
                connection.settimeout(timeout)
                connection.sendall(f"OPTIONS * HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
                connection.recv(65_536)
    except OSError, ValueError:
        return False
    return True


def has_pauses_enabled(instance: Instance) -> bool:
    """Return whether an instance is known to run with pauses."""
    return (instance.read_environment() or {}).get(PAUSES_VARIABLE) == "1"


def _loads_agent(instance: Instance) -> bool:
    """Return whether an instance is a Python program whose CELERY_LOADER is the agent's."""
    environment = instance.read_environment() or {}
    if "celery_accounting" not in environment.get("CELERY_LOADER", ""):
        return False
    if not isinstance(instance, LocalInstance):
        return False
    # Any program inherits the variable from the shell that started the application.
    with suppress(psutil.Error):
        return any("python" in member.exe().lower() for member in instance.tree)
    return False


def check_single_broker(system: System) -> None:
    """Raise SuiteError if several processes match the broker's table. The others may belong to someone else."""
    if len(find_instances(system, BROKER)) > 1:
        raise SuiteError(_("varios procesos coinciden con el [[process]] del broker"))


def list_workers(instances: Iterable[Instance]) -> list[Worker]:
    """Return the Celery workers of all these instances."""
    return [worker for instance in instances for worker in instance.workers]


def list_beat_processes(folders: Iterable[Path]) -> frozenset[str]:
    """Return the ids that the beat processes have in the journals."""
    return frozenset(beat.process for beat in read_beats(folders))


def runs_old_code(workers: Iterable[Worker], folders: Iterable[Path]) -> bool:
    """Return whether one of those files, if it is on this machine, has changed since some worker started."""
    times = []
    for path in list_loaded_files(folders):
        with suppress(OSError, ValueError):
            times.append(Path(path).stat().st_mtime)
    edited_at = max(times, default=0.0)
    return any(worker.started < edited_at for worker in workers)
