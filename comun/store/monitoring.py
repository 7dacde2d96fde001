"""The state of the monitoring itself, for the watchdog, the terminal, `status` and the panel."""

import json
import socket
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import redis

from comun import causes, store
from comun.causes import Cause
from comun.i18n.language import LANGUAGES, _, current
from comun.store import entries
from comun.text import clean, clean_lines

LIFETIME = 5  # seconds until an entry that is not renewed expires
NAMES_KEPT = 100  # targets that each list of the report names
LONGEST_ERRORS = 4_000  # characters


class MonitoringReport(NamedTuple):
    """What the leading monitor worker concluded in its last poll. It covers the named targets."""

    at: float  # epoch seconds
    total: int = 0
    up: int = 0  # with a recent answer
    down: int = 0
    late: int = 0  # whose last check should have come back by now, with an answer about the target
    in_maintenance: int = 0
    down_causes: Mapping[str, Cause | None] = {}  # by name
    late_causes: Mapping[str, Cause | None] = {}  # of those that have had their turn; the suite's failure, if known
    is_stalled: bool = False  # checks are late, and none comes back
    is_call_center_silent: bool = False  # its periodic checks do not come back, for which it has its own alert
    versions: Mapping[str, str] = {}  # process → version of its targets; empty if they all agree
    maintenance_causes: Mapping[str, Cause | None] = {}  # by name; None unless its last check failed
    awaiting_heartbeat: int = 0  # whose job is not due yet
    awaiting_heartbeat_names: Sequence[str] = ()
    unconfirmed: int = 0  # the rest: not checked yet, or failing since the first check but not often enough
    unconfirmed_names: Sequence[str] = ()
    unchecked: int = 0  # of the late ones, those whose first answer since a restart is not due yet
    unchecked_names: Sequence[str] = ()


def publish_report(client: redis.Redis, report: MonitoringReport) -> None:
    """Store the report for LIFETIME seconds. Raises StoreUnavailable."""
    with store.translate_errors():
        client.set(store.MONITORING, json.dumps(report._asdict(), default=lambda cause: cause.packed), ex=LIFETIME)


def read_report(client: redis.Redis) -> MonitoringReport | None:
    """Read the report; None if no monitor worker is polling. Raises StoreUnavailable."""
    return entries.decode_single(store.MONITORING, entries.fetch_reply(client, "GET", store.MONITORING), _decode_report)


def publish_refusal(client: redis.Redis, errors: Mapping[str, str]) -> None:
    """Store, for LIFETIME seconds, why this host's targets file is not in force. Raises StoreUnavailable.

    `errors` has the text in each language.
    """
    with store.translate_errors():
        client.set(store.TARGETS_REFUSED, json.dumps({"host": socket.gethostname(), **errors}), ex=LIFETIME)


def withdraw_refusal(client: redis.Redis) -> None:
    """Raises StoreUnavailable."""
    with store.translate_errors():
        client.delete(store.TARGETS_REFUSED)


def read_refusal(client: redis.Redis) -> str:
    """Read the errors that keep an edit of the targets file from being applied, if any. Raises StoreUnavailable."""
    return read_refusal_by_language(client).get(current(), "")


def read_refusal_by_language(client: redis.Redis) -> dict[str, str]:
    """Return what `read_refusal` gives in each language; nothing if no edit is refused. Raises StoreUnavailable."""
    reply = entries.fetch_reply(client, "GET", store.TARGETS_REFUSED)
    return entries.decode_single(store.TARGETS_REFUSED, reply, _decode_refusal) or {}


def _decode_refusal(text: str) -> dict[str, str]:
    fields = json.loads(text)
    prefix = "" if fields["host"] == socket.gethostname() else f"{fields['host']}: "
    return {language: clean_lines(f"{prefix}{fields[language]}"[:LONGEST_ERRORS]) for language in LANGUAGES}


def list_notices(errors: str, versions: Mapping[str, str]) -> list[str]:
    """Describe an edit that was refused, and processes that hold different versions."""
    return [*([describe_refusal(errors)] if errors else []), *([describe_versions(versions)] if versions else [])]


def describe_refusal(errors: str) -> str:
    """Return the notice for an edit that is not applied."""
    return _("El archivo de destinos no se aplica: sigue en vigor su última versión válida.\n{errors}", errors=errors)


def describe_versions(versions: Mapping[str, str]) -> str:
    """Return the notice for processes whose targets differ."""
    no_targets = _("sin destinos")
    processes = ", ".join(f"{name} ({version or no_targets})" for name, version in sorted(versions.items()))
    return _(
        "Los procesos tienen versiones distintas de los destinos: {processes}. Reinícielos con el mismo archivo.",
        processes=processes,
    )


def _decode_report(text: str) -> MonitoringReport:
    values = json.loads(text)
    report = MonitoringReport(**values)
    counts = (report.total, report.up, report.down, report.late, report.in_maintenance)
    if not all(
        type(count) is int for count in (*counts, report.awaiting_heartbeat, report.unconfirmed, report.unchecked)
    ):
        raise ValueError("not a count")
    return report._replace(
        at=entries.parse_time(report.at),
        down_causes=_decode_causes(values["down_causes"]),
        late_causes=_decode_causes(values["late_causes"]),
        maintenance_causes=_decode_causes(values["maintenance_causes"]),
        awaiting_heartbeat_names=[clean(name, 64) for name in report.awaiting_heartbeat_names],
        unconfirmed_names=[clean(name, 64) for name in report.unconfirmed_names],
        unchecked_names=[clean(name, 64) for name in report.unchecked_names],
        versions={clean(name, 100): clean(version, 16) for name, version in report.versions.items()},
    )


def _decode_causes(values: Mapping[str, str | None]) -> dict[str, Cause | None]:
    return {clean(name, 64): causes.unpack(packed) if packed else None for name, packed in values.items()}
