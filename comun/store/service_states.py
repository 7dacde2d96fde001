"""The state of each service of `up --services`. A service has no heartbeat, so its supervisor reports it."""

import json
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, NamedTuple

import redis

from comun import store
from comun.i18n.language import N_, _
from comun.store import entries
from comun.text import clean

LIFETIME = 5  # seconds for which a report is valid; the supervisor repeats it every second
_NOTICE_DELAY = 2.0  # seconds by which a caller may notice an outage before the supervisor does
_CALL_TIMEOUT = 10.0  # seconds after an outage in which a call that it interrupted may still fail
_MAX_TEXT = 300  # characters


class ServiceState(StrEnum):
    """What a service's process is doing."""

    READY = "ready"
    STARTING = "starting"  # for the first time, or after a reload
    PAUSED = "paused"  # by SIGSTOP
    DOWN = "down"  # it has exited, and no replacement is ready


_TEXTS = {
    ServiceState.READY: N_("El servicio «{name}» se interrumpió, y ya ha vuelto. Su salida está en: {log}"),
    ServiceState.STARTING: N_("El servicio «{name}» aún no está listo. Su salida está en: {log}"),
    ServiceState.PAUSED: N_(
        "El servicio «{name}» está en pausa. Si no vuelve solo, reinícielo con: python -m experimento restart {name}"
    ),
    ServiceState.DOWN: N_("El servicio «{name}» está caído. Busque la causa en: {log}"),
}


class ServiceReport(NamedTuple):
    """A service as its supervisor saw it. Times are epoch seconds."""

    name: str
    state: ServiceState
    log: str  # the path of its output
    at: float
    outage: Sequence[float] = ()  # the first and last sighting of its latest outage; empty if it has had none

    @property
    def is_ready(self) -> bool:
        return self.state is ServiceState.READY

    def describe(self) -> str:
        """Return the message for a service that is not ready, or that has had an outage."""
        return _(_TEXTS[self.state], name=self.name, log=self.log)

    def had_outage_near(self, moment: float) -> bool:
        return bool(self.outage) and self.outage[0] - _NOTICE_DELAY <= moment <= self.outage[-1] + _CALL_TIMEOUT

    def enter(self, state: ServiceState, now: float) -> ServiceReport:
        """Return the report after one more sighting. Outages in quick succession, as in a crash loop, count as one."""
        report = self._replace(state=state, at=now)
        if state in (ServiceState.READY, ServiceState.STARTING):
            return report
        return report._replace(outage=[self.outage[0] if self.had_outage_near(now) else now, now])

    def shift(self, seconds: float) -> ServiceReport:
        """Return the report on a clock that is this far ahead."""
        return self._replace(at=self.at + seconds, outage=[moment + seconds for moment in self.outage])


def write_services(client: redis.Redis, services: Sequence[ServiceReport]) -> None:
    """Store one supervisor's reports beside those of others. Raises StoreUnavailable."""
    pipe = client.pipeline(transaction=False)
    pipe.hset(store.SERVICES, mapping={service.name: json.dumps(service._asdict()) for service in services})
    pipe.expire(store.SERVICES, LIFETIME)
    entries.fetch_replies(pipe)


def read_services(client: redis.Redis) -> list[ServiceReport]:
    """Return the current reports, by name. Raises StoreUnavailable."""
    return decode_services(entries.fetch_reply(client, "HGETALL", store.SERVICES))


def decode_services(reply: Mapping[str, str] | None) -> list[ServiceReport]:
    """Decode the store's hash, without the services that nobody reports any longer."""
    texts = (reply or {}).values()
    services = entries.decode_entries(store.SERVICES, texts, lambda text: parse_service(json.loads(text)))
    newest = max((service.at for service in services), default=0.0)
    return sorted(service for service in services if newest - service.at < LIFETIME)


def parse_service(fields: Mapping[str, Any]) -> ServiceReport:
    """Parse the JSON of the store or of the monitor's API. Raises one of `entries.DECODE_ERRORS`."""
    return ServiceReport(
        name=clean(fields["name"], _MAX_TEXT),
        state=ServiceState(fields["state"]),
        log=clean(fields["log"], _MAX_TEXT),
        at=entries.parse_time(fields["at"]),
        outage=[entries.parse_time(moment) for moment in fields["outage"][:2]],
    )
