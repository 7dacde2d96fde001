"""Load and validate the settings from environment variables into one frozen object."""

import os
import sys
from collections.abc import Callable, Mapping, MutableMapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from comun import secrets
from comun.config import addresses, discovery, env_files, parsers
from comun.config.message_rules import check_messages
from comun.config.receptor_model import TIMEOUTS, Component, Model, parse
from comun.errors import ConfigurationError, exit_if_misconfigured
from comun.i18n.language import _
from comun.inputs import quantities, text_reader
from comun.installation import WORK_DIR
from comun.messages import AVAILABILITY, DEADLINE

LOOPBACK = ("localhost", "127.0.0.1", "127.0.0.0/8", "::1")
# Prefixes of the variables that only the roles use, so that `up` can leave their defaults to the code that they load.
RELOADED = ("RECEPTOR_", "CHECK_DEADLINE", "MONITOR_RESEND_", "MONITOR_MAX_IN_FLIGHT", "MONITOR_ACCEPT_TIMEOUT")
_removed_variables: dict[str, str] = {}  # variables that `isolate_environment` removed from the environment
_withheld_variables: dict[str, str] = {}  # variables for this process alone, which not even the user's programs get


def setting[T](variable: str, default: T, parse: Callable[[str], Any] = str, *, file: str = "") -> T:
    """Declare a field of `Settings` with its environment variable, default and parser.

    The parser raises ValueError with a description of the allowed values. `file` is an alternative variable that names
    a file with the value, as used for Docker and Kubernetes secrets.
    """
    return field(default=default, metadata={"variable": variable, "parse": parse, "file": file})


def _read_variable(variable: str, file: str, environ: Mapping[str, str]) -> str:
    """Return the value of `variable`, or the content of the file named by `file`. Raises ConfigurationError."""
    if not _is_set(file, environ):
        return environ.get(variable, "").strip()
    name = environ[file].strip()
    if _is_set(variable, environ):
        raise ConfigurationError(
            _("{variable} y {file}: solo puede darse uno de los dos", variable=variable, file=file)
        )
    try:
        text = text_reader.read_text(name).strip()
    except FileNotFoundError:
        raise ConfigurationError(_("{file}={name}: no existe ese archivo", file=file, name=name)) from None
    except text_reader.UnreadableText as exc:
        raise ConfigurationError(f"{file}={name}: {exc.cause}") from None
    except OSError, ValueError:  # unreadable, or a folder; the original error could quote the secret
        raise ConfigurationError(_("{file}={name}: no se puede leer ese archivo", file=file, name=name)) from None
    if len(text.splitlines()) != 1:
        raise ConfigurationError(_("{file}={name}: debe contener una sola línea", file=file, name=name))
    return text


def _parse_setting[T](variable: str, text: str, parse: Callable[[str], T], where: str) -> T:
    """Parse a setting's text. Raises ConfigurationError, which names `where`: the variable or its `_FILE` form."""
    try:
        return parse(text)
    except quantities.AmbiguousQuantity as exc:
        raise ConfigurationError(f"{variable}: {exc}") from None
    except ValueError as exc:
        masked_text = secrets.MASK if _may_hold_secret(variable, text) else text
        raise ConfigurationError(
            _("{where}={shown}: debe ser {wanted}", where=where, shown=masked_text, wanted=exc)
        ) from None


@dataclass(frozen=True, slots=True)
class Settings:
    """All settings. `make tables` lists them in `docs/configuration.md`."""

    broker_url: str = setting("BROKER_URL", "redis://127.0.0.1:6379/0", addresses.broker, file="BROKER_URL_FILE")
    store_url: str = setting("STORE_URL", "", addresses.store, file="STORE_URL_FILE")
    store_replicas: int = setting("STORE_REPLICAS", 0, parsers.between(int, 0, 16))
    broker_port: int = setting("BROKER_PORT", 0, parsers.between(int, 0, 65_535))
    broker_fsync: str = setting("BROKER_FSYNC", "no", parsers.one_of("no", "always"))
    var_dir: Path = setting("VAR_DIR", WORK_DIR / "var", Path)
    logs_dir: Path = setting("LOGS_DIR", Path(), Path)
    log_format: str = setting("LOG_FORMAT", "text", parsers.one_of("text", "json"))
    runs_dir: Path = setting("RUNS_DIR", WORK_DIR / "runs", Path)
    ledger_kept: float = setting("LEDGER_KEPT", 0.0, parsers.duration(3_600, 31_536_000))
    monitor_host: str = setting("MONITOR_HOST", "127.0.0.1")
    monitor_hosts: str = setting("MONITOR_HOSTS", "", parsers.names)
    monitor_port: int = setting("MONITOR_PORT", 5000, parsers.between(int, 1, 65_535))
    monitor_workers: int = setting("MONITOR_WORKERS", 2, parsers.between(int, 1, 64))
    accept_timeout: float = setting("MONITOR_ACCEPT_TIMEOUT", 5.0, parsers.seconds(0.1, 60))
    max_in_flight: int = setting("MONITOR_MAX_IN_FLIGHT", 100_000, parsers.between(int, 1, 10_000_000))
    resend_grace: float = setting("MONITOR_RESEND_GRACE", 3.0, parsers.seconds(0.1, 3_600))
    resend_limit: int = setting("MONITOR_RESEND_LIMIT", 10, parsers.between(int, 1, 1_000))
    check_deadline: float = setting("CHECK_DEADLINE", DEADLINE, parsers.seconds(1, 3_600))
    monitor_target: float = setting("MONITOR_TARGET", 0.99, parsers.share)
    monitor_interval: float = setting("MONITOR_INTERVAL", 0.0, parsers.duration(0.1, 3_600))
    monitor_token: str = setting("MONITOR_TOKEN", "", parsers.token, file="MONITOR_TOKEN_FILE")
    monitor_allow_public: bool = setting("MONITOR_ALLOW_PUBLIC", False, parsers.yes_or_no)
    traces_url: str = setting("MONITOR_TRACES_URL", "", addresses.http)
    alert_webhook: str = setting("ALERT_WEBHOOK", "", addresses.http)
    alert_command: str = setting("ALERT_COMMAND", "")
    alert_failures: int = setting("ALERT_FAILURES", 10, parsers.between(int, 1, 1_000))
    alert_successes: int = setting("ALERT_SUCCESSES", 3, parsers.between(int, 1, 1_000))
    alert_reminder: float = setting("ALERT_REMINDER", 3_600.0, parsers.duration(1, 604_800))
    results_kept: int = setting("MONITOR_RESULTS_KEPT", 100_000, parsers.between(int, 100, 100_000_000))
    receptor_availability: float = setting("RECEPTOR_AVAILABILITY", AVAILABILITY, parsers.share)
    receptor_seed: int = setting("RECEPTOR_SEED", 0, parsers.between(int, 0, 2**63 - 1))
    receptor_model: str = setting("RECEPTOR_MODEL", "", parsers.receptor)
    receptor_timeout: float = setting("RECEPTOR_TIMEOUT", 2.0, parsers.seconds(*TIMEOUTS))
    receptor_concurrency: int = setting("RECEPTOR_CONCURRENCY", 16, parsers.between(int, 1, 256))
    receptor_header: str = setting("RECEPTOR_HEADER", "", parsers.header, file="RECEPTOR_HEADER_FILE")
    worker_control: bool = setting("WORKER_CONTROL", False, parsers.yes_or_no)
    logs_max_size: int = setting("LOGS_MAX_SIZE", 0, quantities.size)
    logs_kept: int = setting("LOGS_KEPT", 0, parsers.between(int, 0, 100_000))
    targets: str = setting("TARGETS", "", os.path.abspath)
    alert_urls: str = setting("ALERT_URLS", "", parsers.alert_urls, file="ALERT_URLS_FILE")
    monitor_shortcut: bool = setting("MONITOR_SHORTCUT", True, parsers.yes_or_no)
    alert_stopped_after: float = setting("ALERT_STOPPED_AFTER", 20.0, parsers.seconds(1, 3_600))
    alert_ping_url: str = setting("ALERT_PING_URL", "", addresses.http, file="ALERT_PING_URL_FILE")
    alert_ping_interval: float = setting("ALERT_PING_INTERVAL", 30.0, parsers.seconds(1, 3_600))

    @property
    def has_store(self) -> bool:
        """Whether a store is configured. A Redis broker can double as the store; RabbitMQ cannot."""
        return bool(self.store_url) or not addresses.is_rabbitmq(self.broker_url)

    @property
    def store(self) -> str:
        """The URL of the Redis or Valkey with the outbox, results and counters. Raises ConfigurationError if unset."""
        return addresses.choose_store_url(self.broker_url, self.store_url)

    @property
    def receptor(self) -> Model | Component:
        default = f"bernoulli?p={quantities.spelled(self.receptor_availability)}&seed={self.receptor_seed}"
        return parse(self.receptor_model or default)

    @property
    def receptor_headers(self) -> dict[str, str]:
        """The secret HTTP header to send to the probed component, if any."""
        name, _mark, value = self.receptor_header.partition(":")
        return {name: value.strip()} if name else {}

    @classmethod
    def load(cls, environ: Mapping[str, str] = os.environ, *, checks_edits: bool = True) -> Settings:
        """Read every setting from the environment. With `checks_edits`, first check `comun/messages.py`.

        Raises ConfigurationError with the variable, its value and the allowed values.
        """
        if checks_edits:
            check_messages()
        values: dict[str, Any] = {}
        for item in fields(cls):
            variable = item.metadata["variable"]
            file = item.metadata["file"]
            with env_files.name_origin(file, variable):
                if text := _read_variable(variable, file, environ):
                    where = variable if _is_set(variable, environ) else file
                    values[item.name] = _parse_setting(variable, text, item.metadata["parse"], where)
        with env_files.name_origin("MONITOR_HOST"):
            settings = cls(**values).checked()
        secrets.register(settings.monitor_token, *settings.receptor_headers.values())
        secrets.register(*secrets.list_url_secrets(settings.receptor_model))
        for url in (settings.alert_webhook, settings.traces_url, settings.alert_ping_url):
            secrets.register(*secrets.list_url_secrets(url, is_private=True))
        return settings

    def checked(self) -> Settings:
        """Return these settings after checking that they are consistent. Raises ConfigurationError."""
        if not (self.monitor_token or self.monitor_allow_public or addresses.is_loopback(self.monitor_host)):
            raise ConfigurationError(
                _(
                    "MONITOR_HOST={host}: para atender a otras máquinas, defina MONITOR_TOKEN, "
                    "o MONITOR_ALLOW_PUBLIC=sí si de verdad debe estar abierto a todas",
                    host=self.monitor_host,
                )
            )
        return self

    @classmethod
    def load_or_exit(cls) -> Settings:
        """Load the settings and join a running suite, if any. Exit with a message if a setting is invalid."""
        env_files.load_for_role()
        with exit_if_misconfigured():
            settings = cls.load().with_running_broker()
            settings.store  # noqa: B018 raises if there is none
            return settings

    def with_running_broker(self) -> Settings:
        """Return these settings with the running suite's broker, store and receptor, unless they are configured."""
        is_given = is_configured("BROKER_URL")
        running = None if is_given and self.has_store else discovery.read_running_addresses(self.var_dir)
        if running is None or (is_given and running.broker_url != self.broker_url):
            return self
        receptor = running.inherited(is_configured)
        inherited = self.load(self.environment({}) | receptor) if receptor else self
        return replace(inherited, broker_url=running.broker_url, store_url=self.store_url or running.store_url)

    def shown(self) -> dict[str, str]:
        """Return the non-default settings by variable name, with secrets masked."""
        values = {item.metadata["variable"]: (getattr(self, item.name), item.default) for item in fields(self)}
        return {
            variable: _mask_setting(variable, str(value))
            for variable, (value, default) in values.items()
            if (value.resolve() if isinstance(value, Path) else value)
            != (default.resolve() if isinstance(default, Path) else default)
        }

    def environment(self, environ: Mapping[str, str] = os.environ) -> dict[str, str]:
        """Return an environment from which a child process loads the same settings."""
        file_variables = {item.metadata["file"] for item in fields(self)}  # children get the values, not the files
        other_variables = {name: value for name, value in environ.items() if name not in file_variables}
        return {
            **other_variables,
            **{item.metadata["variable"]: _format_value(getattr(self, item.name)) for item in fields(self)},
        }

    def build_role_environment(self, environ: Mapping[str, str] = os.environ) -> dict[str, str]:
        """Return `environment` without the RELOADED defaults, which would hide an edit from a restarted role.

        The default of MONITOR_WORKERS is left out too: it would pass for a choice in an `up` with this environment.
        """
        variables = self.environment(environ)
        for name, default in Settings().environment({}).items():
            is_left_out = name.startswith(RELOADED) or name == "MONITOR_WORKERS"
            if is_left_out and variables[name] == default and not is_configured(name, environ):
                del variables[name]
        return variables


def _may_hold_secret(variable: str, text: str) -> bool:
    """Return whether a setting's text, which may be invalid, must not be shown."""
    has_secret_name = any(word in variable for word in ("TOKEN", "URL", "WEBHOOK", "HEADER", "COMMAND"))
    return has_secret_name or "@" in text or "://" in text


def _format_value(value: object) -> str:
    """Format a value so that it parses back unchanged."""
    text = str(value)
    return quantities.spelled(value) if isinstance(value, float) and len(text.partition(".")[2]) == 3 else text


def _mask_setting(variable: str, text: str) -> str:
    """Mask the secrets in a setting's value. A URL keeps its scheme and host."""
    if any(word in variable for word in ("TOKEN", "COMMAND", "HEADER", "ALERT_URLS")):
        return secrets.MASK
    if variable == "RECEPTOR_MODEL":
        return parse(text).shown
    if not any(word in variable for word in ("URL", "WEBHOOK")):
        return text
    parts = urlsplit(text)
    is_hook = variable not in ("BROKER_URL", "STORE_URL") and parts.path.strip("/")  # a webhook's path is a secret
    return secrets.mask_url(f"{parts.scheme}://{parts.netloc}{f'/{secrets.MASK}' if is_hook else parts.path}")


def isolate_environment(environ: MutableMapping[str, str] = os.environ) -> None:
    """Remove Celery's environment variables, and exempt loopback addresses from proxies.

    Celery's variables override its configuration: another project's `CELERY_BROKER_URL` would separate the broker from
    the store. The `celery` command also derives such variables from RESULT_BACKEND, LOADER and CONFIG_MODULE.
    `CELERY_LOG_*` stay, because a worker uses them to pass its log settings to spawned pool children.
    """
    for name in [name for name in environ if name.startswith("CELERY_") and not name.startswith("CELERY_LOG_")]:
        _removed_variables[name] = environ.pop(name)
    direct = [name for name in (environ.get("no_proxy") or environ.get("NO_PROXY", "")).split(",") if name]
    direct += [name for name in LOOPBACK if name not in direct]
    environ["no_proxy"] = environ["NO_PROXY"] = ",".join(direct)


def apply_env_files() -> None:
    """Load `.env` and `.flaskenv` for a command about the suite, and isolate the result. Raises ConfigurationError."""
    os.environ.update(_removed_variables)  # they win over the files too
    if os.environ.get("no_proxy") == ",".join(LOOPBACK):  # not the user's, so a file may set it
        for name in ("no_proxy", "NO_PROXY"):
            os.environ.pop(name, None)
    try:
        env_files.load()
    finally:
        isolate_environment()


def withhold_notify_socket() -> None:
    """Remove NOTIFY_SOCKET from the environment, so that no child process reports to systemd in this one's name."""
    if "NOTIFY_SOCKET" in os.environ:
        _withheld_variables["NOTIFY_SOCKET"] = os.environ.pop("NOTIFY_SOCKET")


def get_notify_socket() -> str:
    """Return the address that `withhold_notify_socket` removed, or ""."""
    return _withheld_variables.get("NOTIFY_SOCKET", "")


def get_user_environment() -> dict[str, str]:
    """Return the environment with the user's Celery variables restored, for running the user's programs."""
    return {**os.environ, **_removed_variables}


def variable(name: str, environ: Mapping[str, str] | None = None) -> str | None:
    """Return the value of a variable named in a user's file, or the content of `NAME_FILE`; None if unset.

    Raises ConfigurationError.
    """
    with env_files.name_origin(f"{name}_FILE", name):
        return _read_variable(name, f"{name}_FILE", get_user_environment() if environ is None else environ) or None


def is_configured(variable: str, environ: Mapping[str, str] = os.environ) -> bool:
    """Return whether a variable or its `_FILE` variant is set, even to the default value."""
    return _is_set(variable, environ) or _is_set(f"{variable}_FILE", environ)


def _is_set(variable: str, environ: Mapping[str, str]) -> bool:
    return bool(environ.get(variable, "").strip())


def get_bare_environment(environ: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return a minimal environment without secrets, for third-party programs."""
    names = ["PATH", "HOME", "LANG", env_files.DONE_VARIABLE]
    if sys.platform == "win32":
        names += ["SYSTEMROOT", "SYSTEMDRIVE", "WINDIR", "COMSPEC", "PATHEXT"]  # for sockets, and to start programs
        names += ["USERPROFILE", "APPDATA", "LOCALAPPDATA", "PROGRAMDATA", "PROGRAMFILES", "TEMP", "TMP"]
    return {name: environ[name] for name in names if name in environ}
