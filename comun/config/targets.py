"""Named targets: the components that the suite checks besides the call center. `observatorio.watch` reads them."""

import re
import unicodedata
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from comun import ids
from comun.config.receptor_model import Component, Model
from comun.config.schedules import Cron, Window
from comun.secrets import mask, mask_url

DEFAULT = "default"  # the name of the call center; no named target may have it
HEARTBEAT = "heartbeat"
JsonValue = str | int | float | bool


@dataclass(frozen=True, slots=True)
class Conditions:
    """Requirements on a response. All must hold for the answer to be "available"."""

    statuses: frozenset[int] = frozenset()  # accepted HTTP statuses; never empty for an HTTP target
    body_contains: tuple[str, ...] = ()
    body_matches: re.Pattern[str] | None = None  # searched anywhere in the body
    json: tuple[tuple[tuple[str, ...], JsonValue], ...] = ()  # (path, expected value); a step is a key or a list index
    max_latency: float | None = None  # seconds
    certificate_valid_for: float | None = None  # minimum seconds until the certificate expires
    read_whole: bool = False  # the body must end within the timeout, whatever its type and size


@dataclass(frozen=True, slots=True)
class Job:
    """A target that calls the monitor on a schedule. It is unavailable `grace` seconds after a call is due.

    Users know its calls as heartbeats. In the code, that word is for the pulse of the suite's own processes.
    """

    period: float  # seconds from a call to the next; with `cron`, the shortest
    grace: float
    token: str = field(default="", repr=False)
    cron: Cron | None = None


@dataclass(frozen=True, slots=True)
class CeleryQueue(Component):
    """A queue of another Celery application. `target` is its broker's address."""

    name: str = "celery"
    max_wait: float = 600.0  # seconds
    options: Mapping[str, Any] = field(default_factory=dict, hash=False, repr=False)  # `broker_transport_options`
    tls: Mapping[str, Any] | bool = field(default=False, hash=False, repr=False)  # `broker_use_ssl`
    probe: bool | None = None  # whether to send a probe task; None: only where it is known to be harmless

    @property
    def shown(self) -> str:
        return f"{self.name} @ {mask_url(self.target.partition(';')[0])}"


@dataclass(frozen=True, slots=True)
class Target:
    """One `[[target]]`. `probe` is a simulated model, a component to call, or a job to wait for."""

    name: str
    probe: Model | Component | Job = field(repr=False)  # a URL may hold a password
    interval: float = 10.0  # seconds between scheduled checks
    timeout: float = 2.0  # seconds
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    conditions: Conditions = Conditions()
    failures: int = 3  # consecutive failed checks that open an incident
    successes: int = 2  # consecutive good checks that close it
    objective: float | None = None  # required availability, from 0 to 1; None uses MONITOR_TARGET
    secrets: tuple[str, ...] = field(default=(), repr=False)  # texts that `redact` hides
    external_redirects: bool = False  # whether a probe follows redirects to other origins, without credentials
    method: str = "GET"
    body: bytes | None = field(default=None, repr=False)  # of the request
    key: str = field(init=False)  # identifies the target in its checks' ids

    def __post_init__(self) -> None:
        object.__setattr__(self, "key", ids.target_key(self.name))

    @property
    def kind(self) -> str:
        """`heartbeat`, the URL's scheme, or the name of a simulated model."""
        return HEARTBEAT if isinstance(self.probe, Job) else self.probe.kind

    @property
    def shown(self) -> str:
        """The address for display, without credentials, query string or the values of variables."""
        return f"/heartbeat/{self.name}" if isinstance(self.probe, Job) else self.redact(self.probe.shown)

    def redact(self, text: str) -> str:
        """Return `text` with this target's secrets masked."""
        return mask(text, self.secrets)


class Targets:
    """One version of the named targets, in file order. The call center is not one of them."""

    def __init__(self, targets: Iterable[Target] = (), windows: Iterable[Window] = (), version: str = "") -> None:
        """`windows` are the declared maintenance windows. `version` identifies the file's content."""
        self.windows = tuple(windows)
        self.version = version
        self._by_name = {target.name: target for target in targets}
        self._by_key = {target.key: target for target in self._by_name.values()}

    def current(self) -> Targets:
        """Return the version in force, which never changes. It is the same object until an edit is applied."""
        return self

    def wait_for_edit(self) -> Targets:
        """Return the version in force once any edit that is being read is applied."""
        return self.current()

    def __iter__(self) -> Iterator[Target]:
        return iter(self.current()._by_name.values())

    def __len__(self) -> int:
        return len(self.current()._by_name)

    def named(self, name: str) -> Target | None:
        return self.current()._by_name.get(name)

    def with_key(self, key: str) -> Target | None:
        return self.current()._by_key.get(key)

    def name_of(self, key: str) -> str:
        """Return the name for a key (`ids.get_key`): DEFAULT for the call center, `#key` if no target has it."""
        if key == ids.DEFAULT_KEY:
            return DEFAULT
        target = self.with_key(key)
        return target.name if target else f"#{key}"


NO_TARGETS = Targets()
_loaded: list[Targets] = []  # by the launcher of this process


def record_loaded(targets: Targets) -> None:
    """Note which targets this process works with, so that its heartbeat reports their version."""
    _loaded.append(targets)


def get_loaded_version() -> str | None:
    """Return the version of this process's targets: empty without a file, and None if its role needs no targets."""
    return _loaded[-1].current().version if _loaded else None


def compose_name(name: str) -> str:
    """Return a name with its accents composed: macOS may write `ó` as two characters."""
    return name if re.fullmatch(r"[\w.-]*", name) else unicodedata.normalize("NFC", name)
