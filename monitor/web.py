"""The monitor's Flask routes for checks and health probes. Errors are returned as problem+json."""

import inspect
import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache, partial
from typing import Any

from flask import Flask, Response, jsonify, request  # noqa: F401 `request` is for your own hooks and routes
from flask.typing import ResponseReturnValue
from werkzeug.exceptions import BadRequest, Conflict, NotFound

from comun.config.targets import DEFAULT, NO_TARGETS, Target, Targets
from comun.errors import ConfigurationError, MalformedMessage, StoreUnavailable
from comun.i18n.language import N_, _, use_language
from comun.ids import get_key, parse_id
from comun.ledger_format import format_lines
from comun.messages import Check, Status
from comun.messaging.code_watch import CodeWatch
from comun.middleware import (
    MAX_WAITERS,
    Query,
    allow_parameters,
    build_accepted_response,
    build_problem_response,
    code_watches,
    handle_error,
    refuse_unknown_parameters,
)
from comun.store.outbox import Outbox
from comun.store.target_calls import TargetCalls
from comun.text import clean
from monitor.check_view import Accept, CheckView
from monitor.intake import Intake
from monitor.results import Results

__all__ = [
    "LONGEST_WAIT",
    "build_problem_response",
    "create_app",
    "wait_for_result",
    "watch_routes",
]

LONGEST_WAIT = 30.0  # seconds


def create_app(
    *,
    intake: Intake,
    outbox: Outbox,
    results: Results,
    given_up: Callable[[], list[str]] = list,
    check_store: Callable[[], None] = lambda: None,
    targets: Targets = NO_TARGETS,
    calls: TargetCalls | None = None,
) -> Flask:
    """Build the Flask application from its collaborators, without opening any connection.

    `given_up` returns the names of the processes that the supervisor has stopped restarting. `check_store` raises
    ConfigurationError if the store does not meet the suite's requirements; once it passes, it is not called again.
    `calls` knows the jobs that have not called yet, but still have time.
    """
    app = Flask(__name__)
    app.json.ensure_ascii = False  # type: ignore[attr-defined]
    app.json.sort_keys = False  # type: ignore[attr-defined]  # keep hops in path order
    app.url_map.merge_slashes = False  # merging would redirect to a URL built from the client's Host header
    app.register_error_handler(Exception, handle_error)
    check_store_once = cache(check_store)  # an exception is not cached
    waiter_slots = threading.Semaphore(MAX_WAITERS)

    @app.get("/status")
    @partial(CheckView, intake)  # put your own decorators above this line
    async def request_check(query: Query, accept: Accept) -> ResponseReturnValue:
        """Without a query, `up` runs this on its event loop, where it must not block (docs/performance.md)."""
        wait = _parse_wait(query) if query else None
        name = query.get("target")
        if name is None or name == DEFAULT:
            check_id = await accept()
        elif target := targets.named(name):
            _refuse_pending(target, calls)
            (check_id,) = intake.accept_for([target.key])
        else:
            raise NotFound(N_("No hay ningún destino llamado «{name}».").format(name=clean(name, 64)))
        if wait is None:
            return build_accepted_response(check_id, name or "")
        if not waiter_slots.acquire(blocking=False):
            return _build_check_response(check_id, None, targets)
        try:
            result = wait_for_result(results, check_id, wait)
        except StoreUnavailable:  # the check is already accepted, so the client can poll with its id
            result = None
        finally:
            waiter_slots.release()
        return _build_check_response(check_id, result, targets)

    @app.get("/status/<check_id>")
    def show_check(check_id: str) -> Response:
        allow_parameters()
        check_id = _parse_check_id(check_id)
        check = results.get(check_id)
        if check is None and not outbox.holds(check_id):
            check = results.get(check_id)  # it may have ended between the two reads
            if check is None:
                raise NotFound(N_("No se conoce esa consulta, o su resultado ya no se conserva."))
        return _build_check_response(check_id, check, targets)

    @app.get("/health/live")
    def live() -> Response:
        allow_parameters()
        return jsonify(ok=[_("proceso")], failing={})

    @app.get("/health/ready")
    def ready() -> Response:
        allow_parameters()
        try:
            check_store_once()
            outbox.check()  # accepting a check requires a writable store
            missing = given_up()
        except (ConfigurationError, StoreUnavailable) as exc:
            response = jsonify(ok=[_("proceso")], failing={"broker": str(exc)})
            response.status_code = 503
            return response
        failing = dict.fromkeys(missing, _("abandonado por el supervisor"))
        response = jsonify(ok=[_("proceso"), "broker"], failing=failing)
        response.status_code = 503 if missing else 200
        return response

    return app


def watch_routes(app: Flask, code_watch: CodeWatch) -> None:
    """Report the exceptions of every route, and an endless loop in `GET /status`."""
    code_watches[app] = code_watch
    for view in map(inspect.unwrap, app.view_functions.values()):
        if isinstance(view, CheckView):
            code_watch.add_entry_point(view.handler)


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


def _build_check_response(check_id: str, check: Check | None, targets: Targets) -> Response:
    """Return 200 with the result of an ended check, or 202 if `check` is None because it is in flight."""
    status = Status.IN_FLIGHT
    if check is not None:
        status = check.status or Status.UNAVAILABLE
    body: dict[str, Any] = {"id": check_id, "status": status.name.lower(), "text": status.text}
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
