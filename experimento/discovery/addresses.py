"""Find the full addresses of an application's broker and result backend. The journals record them without secrets."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from comun.brokers.address import RABBITMQ, REDIS, BrokerAddress
from comun.brokers.connection import connect
from comun.config import env_files
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.secrets import MASK
from experimento.account.evidence import TaskState
from experimento.account.witnesses.result_backend import ResultBackends
from experimento.processes.machine import LocalProcess, make_relative
from experimento.system.evidence import sources
from experimento.system.file.schema import Witness

_TIMEOUT = 5.0  # seconds
_MASK = f"{MASK}@"  # the login of an address in the journals
_PORTS = {"redis": 6379, "rediss": 6379, "amqp": 5672, "amqps": 5671}


def iter_settings(processes: Sequence[LocalProcess], ours: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the names and values that may configure these processes: options, environment and `.env`; then ours."""
    for process in processes:
        yield from (("BROKER", match[1]) for match in re.finditer(r"(?:-b|--broker)[= ](\S+)", " ".join(process.words)))
        yield from ((word, word.partition("=")[2] or word) for word in process.words if "://" in word)
        yield from (process.environment or {}).items()
        with suppress(ConfigurationError):
            yield from env_files.read_variables(process.cwd / ".env").items() if process.cwd else ()
    yield from ours.items()


def list_candidate_urls(recorded: str, settings: Sequence[tuple[str, str]]) -> list[str]:
    """Return the addresses that a recorded one may stand for, the most complete first."""
    same_server = [value for _name, value in settings if _parse_server(value) == _parse_server(recorded) is not None]
    exact = [value for value in same_server if _parse_path(value) == _parse_path(recorded)]
    # The login of another database on that server
    logins = (
        [match[1] for value in same_server if (match := re.match(r"[^/]*//([^/]*@)", value))]
        if _MASK in recorded
        else []
    )
    others = [recorded.replace(_MASK, login) for login in (*logins, "")]
    return list(dict.fromkeys([*exact, *others]))


def list_django_databases(settings: Sequence[tuple[str, str]], cwd: Path | None) -> list[str]:
    """Return where django-celery-results may store: `DATABASE_URL`, or a project's default SQLite file."""
    urls = [re.sub("^postgres:", "postgresql:", value) for name, value in settings if name == "DATABASE_URL"][:1]
    files = [f"sqlite:///{path.name}" for path in sorted(cwd.glob("*.sqlite3"))] if cwd else []
    return [f"db+{url}" for url in (*urls, *files)]


def guess_brokers(settings: Sequence[tuple[str, str]]) -> list[str]:
    """Return the first setting that names a broker, for journals that record none."""
    return [value for name, value in settings if "BROKER" in name.upper() and value.startswith(REDIS + RABBITMQ)][:1]


def find_reachable_broker(candidates: Sequence[str], options: Mapping[str, Any]) -> tuple[str, str]:
    """Return the first broker address that accepts a connection; otherwise "" and the reason."""
    why = ""
    for url in candidates:
        try:
            with connect(BrokerAddress(url, options), _TIMEOUT):
                return url, ""
        except (ConfigurationError, StoreUnavailable) as exc:
            why = why or str(exc)
    return "", why


def find_result_backend(
    candidates: Sequence[str], options: Mapping[str, Any], tasks: Collection[str], folder: Path
) -> tuple[str, str]:
    """Return the first result backend that has a task's success and no other state; otherwise "" and the reason."""
    why = "" if candidates else _("no se encontró su base de datos")
    for url in candidates:
        try:
            witness = Witness(result_backend=url, transport_options=dict(options))
            results = ResultBackends([("result_backend", sources.make_backend_reader(witness, folder))])
            if set(results(tasks).values()) == {TaskState.SUCCEEDED}:
                return url, ""
            why = why or _("no guarda en JSON el resultado de estas tareas (ignore_result, result_serializer)")
        except (ConfigurationError, StoreUnavailable, ValueError) as exc:
            why = why or (_("no se puede leer") if isinstance(exc, ValueError) else str(exc))  # pydantic quotes the URL
    return "", why


def rebase_url(url: str, cwd: Path | None, folder: Path) -> str:
    """Respell an address with a file that is relative to the worker's `cwd`, for an experiment file in `folder`."""
    match = re.fullmatch(r"(db\+sqlite:///|file://)([^/].*)", url)
    return match[1] + make_relative(cwd / match[2], folder) if match and cwd else url


def _parse_server(url: str) -> tuple[str, str, int | None] | None:
    with suppress(ValueError):
        parts = urlsplit(url.partition(";")[0])
        scheme = parts.scheme.replace("pyamqp", "amqp")
        if scheme and parts.hostname:
            return scheme, parts.hostname.replace("localhost", "127.0.0.1"), parts.port or _PORTS.get(scheme)
    return None


def _parse_path(url: str) -> str:
    path = urlsplit(url.partition(";")[0]).path.strip("/")
    return "" if path == "0" else path
