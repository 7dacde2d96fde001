"""Describe the broker as a `[[process]]` table, if it is a Redis or a RabbitMQ of this user on this machine."""

import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import psutil

from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, make_redis_client
from comun.errors import SuiteError
from experimento.discovery import restart
from experimento.discovery.machine import DENIED, find_server
from experimento.discovery.vault import Vault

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
            server, ours = replace(server, words=words, environment={}), {}
            locator = {"command": rf"^\S*{Path(title[1]).name} \S+:{port}\b"}
        plan = restart.describe_process(server, folder, vault, ours, locator=locator)
        return (server.pid, plan.keys) if plan.is_complete else None
    return None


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
    lines = Path(file).read_text("utf-8", errors="replace").splitlines() if file else []
    configured = {name: value.strip().strip("\"'") for name, _space, value in (line.partition(" ") for line in lines)}
    for name, value in settings.items():
        if value != configured.get(name, _REDIS_DEFAULTS.get(name)):
            yield f"--{name}"
            yield from (value.split() or [""]) if name in ("bind", "save") else [value]
