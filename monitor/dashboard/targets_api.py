"""Read-only Flask routes: the list of targets, one target, and incidents."""

from collections.abc import Callable

from flask import Blueprint, Response, jsonify, request

from comun.incidents import reliability
from monitor.dashboard import history, query, responses, target_rows
from monitor.dashboard.panel_state import describe, log_lines
from monitor.dashboard.snapshot import SHOWN
from monitor.dashboard.target_board import TargetBoard
from monitor.observability.roster import Watched
from monitor.observability.target_store import KEPT
from monitor.web import only

MOST_TARGETS = 100_000  # in one response
INCIDENTS = 100  # in one response, by default


def add_routes(api: Blueprint, board: TargetBoard, deadline: float, clock: Callable[[], float]) -> None:
    """Add the routes to a blueprint. `clock` returns epoch seconds."""

    @api.get("/api/targets")
    def show_targets() -> Response:
        only("state", "q", "limit", "offset")
        state, text = query.one_of("state", responses.TARGET_STATES), request.args.get("q", "").casefold()
        offset, limit = query.whole("offset", 0, 0, MOST_TARGETS), query.whole("limit", MOST_TARGETS, 1, MOST_TARGETS)
        entries, now = board.entries(), clock()
        matched = [
            each for each in entries if state in (None, each.state.label) and text in each.target.name.casefold()
        ]
        page = target_rows.by_urgency(matched)[offset : offset + limit]
        items = target_rows.rows(page, board.shares(page, now), now)
        counts = target_rows.counts(entries, now)
        return jsonify(responses.Targets({"now": now, **counts, "matched": len(matched), "items": items}))

    @api.get("/api/targets/<name>")
    def show_target(name: str) -> Response:
        only()
        target, now = query.known_target(board.find, name), clock()
        entry, incidents, checks = board.entry(target), board.incidents(target), board.recent(target, SHOWN)
        (share,) = board.shares([entry], now)
        body: responses.Target = {
            **target_rows.row(entry, share, now),
            "now": now,
            "successes": target.thresholds.successes,
            "objective": target.objective,
            "windows": [_window(board, target, window, int(now)) for window in responses.TARGET_WINDOWS],
            "reliability": reliability(incidents),
            "incidents": [incident.as_json() for incident in incidents[: target_rows.INCIDENTS_SHOWN]],
            "checks": [describe(check, deadline, board.named) for check in checks],
            "logs": log_lines(checks),
        }
        return jsonify(body)

    @api.get("/api/incidents")
    def show_incidents() -> Response:
        only("target", "from", "to", "limit")
        target, limit = query.target(board.find), query.whole("limit", INCIDENTS, 1, KEPT)
        start, end = query.whole("from", 0, 0, query.FARTHEST), query.whole("to", query.FARTHEST, 0, query.FARTHEST)
        incidents = [incident for incident in board.incidents(target) if incident.overlaps(start, end)]
        body = responses.Incidents(
            now=clock(),
            open=sum(incident.is_open for incident in incidents),
            incidents=[incident.as_json() for incident in incidents[:limit]],
            reliability=None if target is None else reliability(incidents),
        )
        return jsonify(body)


def _window(board: TargetBoard, target: Watched, name: str, now: int) -> responses.TargetWindow:
    start, end = now + 1 - (history.seconds_of(name) or 0), now + 1
    measured, _sample = board.measured(target, start, end, now)
    return {"window": name, **measured._replace(unknown_seconds=board.unknown_seconds(start, end, now)).as_json()}
