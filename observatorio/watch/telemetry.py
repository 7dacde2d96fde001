"""Export one OpenTelemetry trace per ended check, as OTLP/HTTP JSON.

A check already carries its hop times, and its id serves as the trace id, so neither an SDK nor context propagation is
needed. The format is specified at https://opentelemetry.io/docs/specs/otlp/#otlphttp.
"""

import logging
import queue
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Any

from comun.checks import Check
from comun.ids import get_key
from comun.messages import Hop, Route, Status
from comun.store.retry import Loop

log = logging.getLogger(__name__)
MAX_QUEUED_BATCHES = 64  # maximum queued batches; if the collector falls behind, new batches are dropped
TIMEOUT = 5.0  # seconds
# OTLP span kinds.
INTERNAL = 1
CONSUMER = 5
# OTLP status codes.
OK = 1
ERROR = 2
_TASKS = {route.hop: route.task for route in Route if route.hop is not None}

Trace = Callable[[Sequence[Check]], None]


def make_tracer(address: str) -> Trace:
    """Return a function that exports ended checks, or a no-op if `address` is empty.

    `address` is the collector's base URL, without `/v1/traces`.
    """
    return Exporter(address).put if address else lambda checks: None


def build_spans(check: Check) -> Iterable[tuple[str, dict[str, Any]]]:
    """Yield a check's (component, span) pairs: the root span, then one child span per hop."""
    status = check.status or Status.UNAVAILABLE
    code = ERROR if status is Status.UNANSWERED else OK
    yield (
        Hop.REQUESTED.component,
        _build_span(check, 0, "check", kind=INTERNAL, start=check.trail[0], end=check.trail[-1], code=code),
    )
    for (_, start), (hop, end) in pairwise(check.events):
        if hop in _TASKS:
            yield hop.component, _build_span(check, hop, _TASKS[hop], kind=CONSUMER, start=start, end=end, code=OK)


def encode_traces(checks: Iterable[Check]) -> dict[str, Any]:
    """Return an ExportTraceServiceRequest (https://github.com/open-telemetry/opentelemetry-proto) as JSON."""
    by_component: dict[str, list[dict[str, Any]]] = defaultdict(list)
    for check in checks:
        for component, span in build_spans(check):
            by_component[component].append(span)
    return {
        "resourceSpans": [
            {
                "resource": {"attributes": [_build_attribute("service.name", component)]},
                "scopeSpans": [{"scope": {"name": "experimento-de-disponibilidad"}, "spans": spans}],
            }
            for component, spans in by_component.items()
        ]
    }


class Exporter:
    """Sends traces from a background thread, which starts with the first batch."""

    def __init__(self, address: str) -> None:
        self._address = address.rstrip("/") + "/v1/traces"
        self._batches: queue.Queue[Sequence[Check]] = queue.Queue(MAX_QUEUED_BATCHES)
        self._loop = Loop("telemetry", self._send, lambda: None)

    def put(self, checks: Sequence[Check]) -> None:
        """Queue ended checks for export, without blocking."""
        if not checks:
            return
        try:
            self._batches.put_nowait(checks)
        except queue.Full:
            log.debug("traces=dropped count=%d", len(checks))
        self._loop.wake()

    def _send(self) -> None:
        import requests  # noqa: PLC0415 takes 50 ms to import, and only trace export needs it

        from observatorio.watch.alerts import https  # noqa: PLC0415 likewise

        while not self._batches.empty():
            checks = self._batches.get_nowait()
            try:
                https.request("POST", self._address, json=encode_traces(checks), timeout=TIMEOUT).raise_for_status()
            except requests.RequestException as exc:
                log.warning("traces=lost count=%d reason=%s", len(checks), type(exc).__name__)


def _build_span(check: Check, number: int, name: str, *, kind: int, start: int, end: int, code: int) -> dict[str, Any]:
    trace = check.id.replace("-", "")
    span: dict[str, Any] = {
        "traceId": trace,
        "spanId": f"{number:x}{trace[-15:]}",
        "name": name,
        "kind": kind,
        "startTimeUnixNano": str(start * 1_000),
        "endTimeUnixNano": str(max(start, end) * 1_000),
        "attributes": [
            _build_attribute("check.id", check.id),
            _build_attribute("check.status", (check.status or Status.UNAVAILABLE).name.lower()),
        ],
        "status": {"code": code},
    }
    if not number and check.cause:
        span["attributes"].append(_build_attribute("check.cause", check.cause.packed))
    if not number and get_key(check.id):
        span["attributes"].append(_build_attribute("check.target_key", get_key(check.id)))
    return {**span, "parentSpanId": f"0{trace[-15:]}"} if number else span


def _build_attribute(key: str, value: str) -> dict[str, Any]:
    return {"key": key, "value": {"stringValue": value}}
