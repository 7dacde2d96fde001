"""The other forms of `GET /status`: with `?wait=` or `?target=`, and `/status/<id>` for the result of a check."""

import math
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from flask import Response, jsonify
from flask.typing import ResponseReturnValue
from werkzeug.exceptions import BadRequest, Conflict, NotFound

from comun.checks import Check
from comun.config.targets import DEFAULT, Target, Targets
from comun.errors import MalformedMessage, StoreUnavailable
from comun.i18n.language import N_, use_language
from comun.ids import get_key, parse_id
from comun.ledger_format import format_lines
from comun.messages import Status
from comun.middleware import MAX_WAITERS, Query, allow_parameters, build_accepted_response, refuse_unknown_parameters
from comun.store.outbox import Outbox
from comun.store.target_calls import TargetCalls
from comun.text import clean
from monitor.check_view import Accept
from monitor.intake import Intake
from monitor.results import Results

LONGEST_WAIT = 30.0  # seconds


class StatusOptions:
    """Answers the requests that name a target, or ask for a check's result."""

    def __init__(
        self, intake: Intake, outbox: Outbox, results: Results, targets: Targets, calls: TargetCalls | None
    ) -> None:
        """`calls` knows the jobs that have not called yet, but still have time."""
        self._intake = intake
        self._outbox = outbox
        self._results = results
        self._targets = targets
        self._calls = calls
        self._waiter_slots = threading.Semaphore(MAX_WAITERS)

    async def request_check(self, query: Query, accept: Accept) -> ResponseReturnValue:
        """Answer a `GET /status` that has a query."""
        wait = _parse_wait(query)
        name = query.get("target")
        if name is None or name == DEFAULT:
            check_id = await accept()
        elif target := self._targets.named(name):
            _refuse_pending(target, self._calls)
            (check_id,) = self._intake.accept_for([target.key])
        else:
            raise NotFound(N_("No hay ningún destino llamado «{name}».").format(name=clean(name, 64)))
        if wait is None:
            return build_accepted_response(check_id, name or "")
        if not self._waiter_slots.acquire(blocking=False):
            return _build_check_response(check_id, None, self._targets)
        try:
            result = wait_for_result(self._results, check_id, wait)
        except StoreUnavailable:  # the check is already accepted, so the client can poll with its id
            result = None
        finally:
            self._waiter_slots.release()
        return _build_check_response(check_id, result, self._targets)

    def show_check(self, check_id: str) -> Response:
        """Answer `GET /status/<check_id>`."""
        allow_parameters()
        check_id = _parse_check_id(check_id)
        check = self._results.get(check_id)
        if check is None and not self._outbox.holds(check_id):
            check = self._results.get(check_id)  # it may have ended between the two reads
            if check is None:
                raise NotFound(N_("No se conoce esa consulta, o su resultado ya no se conserva."))
        # A check leaves the outbox when the log manager has written its last line.
        fields = {"written": not self._outbox.holds(check_id)} if check else {}
        return _build_check_response(check_id, check, self._targets, **fields)


def wait_for_result(results: Results, check_id: str, seconds: float) -> Check | None:
    """Poll for a check's result for up to `seconds`; return None on timeout."""
    deadline = time.monotonic() + seconds
    pause = 0.002
    while True:
        check = results.get(check_id)
        remaining = deadline - time.monotonic()
        if check is not None or remaining <= 0:
            return check
        time.sleep(min(pause, remaining))
        pause = min(pause * 1.5, 0.1)


def _refuse_pending(target: Target, calls: TargetCalls | None) -> None:
    with suppress(StoreUnavailable):  # the intake counts and reports that refusal
        if calls is not None and calls.is_pending(target):
            detail = N_("El destino «{name}» aún no ha enviado su latido, y todavía está a tiempo.")
            raise Conflict(detail.format(name=target.name))


def _build_check_response(check_id: str, check: Check | None, targets: Targets, **fields: object) -> Response:
    """Return 200 with the result of an ended check, or 202 if `check` is None because it is in flight."""
    status = Status.IN_FLIGHT
    if check is not None:
        status = check.status or Status.UNAVAILABLE
    body: dict[str, Any] = {"id": check_id, "status": status.name.lower(), "text": status.text, **fields}
    body["target"] = targets.name_of(get_key(check_id))
    if check is not None:
        with use_language("es"):
            body["cause"] = check.cause.as_json() if check.cause else None
        body["hops"] = {hop.name.lower(): _format_iso(at) for hop, at in check.events}
        body["lines"] = format_lines(check)
    response = jsonify(body)
    response.status_code = 202 if check is None else 200
    response.headers["Location"] = f"/status/{check_id}"
    return response


def _format_iso(microseconds: int) -> str:
    second, micro = divmod(microseconds, 1_000_000)
    return f"{datetime.fromtimestamp(second, UTC):%Y-%m-%dT%H:%M:%S}.{micro:06d}Z"


def _parse_check_id(check_id: str) -> str:
    try:
        return parse_id(check_id)
    except MalformedMessage as exc:
        raise BadRequest(str(exc)) from exc


def _parse_wait(query: Query) -> float | None:
    refuse_unknown_parameters(query, "wait", "target")
    text = query.get("wait")
    if text is None:
        return None
    try:
        wait = float(text)
    except ValueError:
        wait = math.nan
    if not 0 <= wait <= LONGEST_WAIT:
        raise BadRequest(N_("wait debe ser un número de segundos entre 0 y {most}.").format(most=f"{LONGEST_WAIT:g}"))
    return wait
