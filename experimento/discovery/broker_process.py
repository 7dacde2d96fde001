"""Describe the broker as a `[[process]]` table, if it is a Redis or a RabbitMQ of this user on this machine."""

import re
import shutil
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import psutil

from comun import files
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, make_redis_client
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.text import clean
from experimento.discovery.vault import Vault
from experimento.processes import describe
from experimento.processes.machine import DENIED, find_clients, find_server

_PORTS = {"redis": 6379, "amqp": 5672, "pyamqp": 5672}
_LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
_SERVER = re.compile(r"(?:redis|valkey)-server|beam(?:\.smp)?")  # not a tunnel, nor a container's proxy
_REDIS_DEFAULTS = {  # the settings that a restart has to keep; None: always written
    "port": None,
    "bind": None,
    "dir": None,
    "save": None,
    "dbfilename": "dump.rdb",
    "appendonly": "no",
    "appendfsync": "everysec",
    "maxmemory": "0",
    "maxmemory-policy": "noeviction",
    "databases": "16",
    "unixsocket": "",
    "requirepass": "",
    "logfile": "",
    "pidfile": "",
}


def describe_broker(url: str, folder: Path, vault: Vault, ours: Mapping[str, str]) -> tuple[int, dict[str, str]] | None:
    """Return the PID and the `[[process]]` keys of the broker at a URL; None if the suite could not restart it."""
    with suppress(ValueError, SuiteError, *DENIED):
        parts = urlsplit(url)
        if parts.scheme not in _PORTS or (parts.hostname or "localhost") not in _LOCAL_HOSTS or ";" in url:
            return None
        port = parts.port or _PORTS[parts.scheme]
        server = next(iter(find_server(port)), None)
        if not (server and server.words and _SERVER.fullmatch(Path(server.words[0].split()[0]).name)):
            return None
        psutil.Process(server.pid).send_signal(0)
        locator = None
        if title := re.match(rf"(\S+) \S+:{port}\b", " ".join(server.words)):  # Redis has replaced its command line
            words = _rebuild_redis_command(url, server.pid, title[1])
            server = replace(server, words=words, environment={"PATH": ours.get("PATH", "")})
            ours = {}
            locator = {"command": rf"^\S*{Path(title[1]).name} \S+:{port}\b"}
        plan = describe.describe_process(server, folder, vault, ours, locator=locator)
        return (server.pid, plan.keys) if plan.is_complete else None
    return None


def explain_doubt(url: str, family: Collection[int], backends: Collection[str], *, is_given: bool) -> str:
    """Return why other applications may share the broker of `describe_broker`; "" if nothing suggests that.

    `family` are the application's PIDs, and `backends` the URLs of its result backends.
    """
    parts = urlsplit(url)
    port = parts.port or _PORTS[parts.scheme]
    try:
        clients = find_clients(port)
        if others := sorted(clients.difference(family)):
            return _("también lo usan otros procesos (PID {pids})", pids=", ".join(map(str, others[:5])))
        if not (clients or is_given):
            return _("no se vio conectado a él ningún proceso de la aplicación")
        if parts.scheme == "redis" and (numbers := _list_other_databases(url, port, backends, clients)):
            return _("también se usan otras de sus bases de datos ({numbers})", numbers=", ".join(map(str, numbers)))
    except (ValueError, SuiteError, *DENIED) as exc:
        return _("no se pudo ver quién más lo usa ({why})", why=clean(str(exc), 200))
    return ""


def _list_other_databases(url: str, port: int, backends: Collection[str], pids: Collection[int]) -> list[int]:
    """Return the databases of a Redis that have keys or clients, and that the processes `pids` do not use."""
    with connect(BrokerAddress(url)) as connection:
        client = make_redis_client(connection)
        filled = client.info("keyspace")
        connections = client.client_list()
    own_ports = {str(socket.laddr[1]) for pid in pids for socket in psutil.Process(pid).net_connections("tcp")}
    own = {int(entry["db"]) for entry in connections if entry["addr"].rpartition(":")[2] in own_ports}
    for parts in map(urlsplit, (url, *backends)):
        if parts.scheme == "redis" and (parts.port or _PORTS["redis"]) == port:
            own.add(int(parts.path.strip("/") or 0))
    # A connection that never selects a database, such as a health check, is in number 0.
    used = {int(name.removeprefix("db")) for name in filled} | {int(entry["db"]) for entry in connections} - {0}
    return sorted(used - own)


def _rebuild_redis_command(url: str, pid: int, program: str) -> tuple[str, ...]:
    """Return a command that starts a Redis like this one. Raises ValueError, SuiteError or psutil's errors."""
    with connect(BrokerAddress(url)) as connection:
        client = make_redis_client(connection)
        info = client.info("server")
        settings = {name: value for name in _REDIS_DEFAULTS for name, value in client.config_get(name).items()}
    file = str(info.get("config_file") or "")
    if urlsplit(url).username not in (None, "", "default") and not file:
        raise ValueError("its users cannot be read")
    # The executable may be a link to redis-check-rdb, which behaves according to its name.
    executable = Path(psutil.Process(pid).exe())
    paths = (info.get("executable"), shutil.which(program), executable.with_name(Path(program).name))
    for path in (Path(path) for path in paths if path):
        if path.exists() and path.samefile(executable):
            return str(path), *([file] if file else []), *_list_options(settings, file)
    raise ValueError("its program was not found")


def _list_options(settings: Mapping[str, str], file: str) -> Iterator[str]:
    """Yield the options for the values that neither the configuration file nor a default gives."""
    lines = files.read_bytes(Path(file).resolve()).decode(errors="replace").splitlines() if file else []
    configured = {name: value.strip().strip("\"'") for name, _space, value in (line.partition(" ") for line in lines)}
    for name, value in settings.items():
        if value != configured.get(name, _REDIS_DEFAULTS.get(name)):
            yield f"--{name}"
            yield from (value.split() or [""]) if name in ("bind", "save") else [value]
