"""Read-only Flask routes: the list of targets, one target, and incidents."""

from collections.abc import Callable

from flask import Blueprint, Response, jsonify, request

from comun.i18n.language import N_, _
from comun.middleware import allow_parameters
from observatorio.panel import history, query, responses, target_rows
from observatorio.panel.panel_state import describe_check, format_log_lines
from observatorio.panel.snapshot import RECENT_ITEMS
from observatorio.panel.target_board import TargetBoard
from observatorio.watch.incidents import compute_reliability
from observatorio.watch.targets.roster import WatchedTarget
from observatorio.watch.targets.storage import MAX_INCIDENTS

MAX_PAGE_SIZE = 100_000  # in one response
INCIDENTS = 100  # in one response, by default
CALL_CENTER = N_("Receptor de call center")


def add_routes(api: Blueprint, board: TargetBoard, deadline: float, clock: Callable[[], float]) -> None:
    """Add the routes to a blueprint. `clock` returns epoch seconds."""

    @api.get("/api/targets")
    def show_targets() -> Response:
        allow_parameters("state", "q", "limit", "offset", "only")
        state = query.read_choice("state", responses.TARGET_STATES)
        text = request.args.get("q", "").casefold()
        offset = query.read_integer("offset", 0, 0, MAX_PAGE_SIZE)
        limit = query.read_integer("limit", MAX_PAGE_SIZE, 1, MAX_PAGE_SIZE)
        entries = board.entries()
        now = clock()
        if query.read_choice("only", ("named",)):
            entries = [entry for entry in entries if not entry.target.is_default]
        matched = [
            candidate
            for candidate in entries
            if state in (None, candidate.state.label) and text in _list_names(candidate.target).casefold()
        ]
        page = target_rows.sort_by_urgency(matched)[offset : offset + limit]
        items = target_rows.build_rows(page, board.shares(page, now), now)
        counts = target_rows.count_states(entries, now)
        return jsonify(responses.Targets({"now": now, **counts, "matched": len(matched), "items": items}))

    @api.get("/api/targets/<name>")
    def show_target(name: str) -> Response:
        allow_parameters()
        target = query.require_target(board.find, name)
        now = clock()
        entry = board.entry(target)
        incidents = board.incidents(target)
        checks = board.recent(target, RECENT_ITEMS)
        (share,) = board.shares([entry], now)
        body: responses.Target = {
            **target_rows.build_row(entry, share, now),
            "now": now,
            "successes": target.thresholds.successes,
            "objective": target.objective,
            "windows": [_measure_window(board, target, window, int(now)) for window in responses.TARGET_WINDOWS],
            "reliability": compute_reliability(incidents),
            "incidents": [incident.as_json() for incident in incidents[: target_rows.PANEL_INCIDENTS]],
            "checks": [describe_check(check, deadline, board.named) for check in checks],
            "logs": format_log_lines(checks),
        }
        return jsonify(body)

    @api.get("/api/incidents")
    def show_incidents() -> Response:
        allow_parameters("target", "from", "to", "limit")
        target = query.read_target(board.find)
        limit = query.read_integer("limit", INCIDENTS, 1, MAX_INCIDENTS)
        start = query.read_integer("from", 0, 0, query.MAX_EPOCH_SECOND)
        end = query.read_integer("to", query.MAX_EPOCH_SECOND, 0, query.MAX_EPOCH_SECOND)
        incidents = [incident for incident in board.incidents(target) if incident.overlaps(start, end)]
        body = responses.Incidents(
            now=clock(),
            open=sum(incident.is_open for incident in incidents),
            incidents=[incident.as_json() for incident in incidents[:limit]],
            reliability=None if target is None else compute_reliability(incidents),
        )
        return jsonify(body)


def _list_names(target: WatchedTarget) -> str:
    """Return the text that a search looks in. The panel shows the call center under a title, and not as `default`."""
    return f"{target.name}\n{CALL_CENTER}\n{_(CALL_CENTER)}" if target.is_default else target.name


def _measure_window(board: TargetBoard, target: WatchedTarget, name: str, now: int) -> responses.TargetWindow:
    start = now + 1 - (history.parse_window(name) or 0)
    end = now + 1
    figures, _sample = board.measured(target, start, end, now)
    return {"window": name, **figures._replace(unknown_seconds=board.unknown_seconds(start, end, now)).as_json()}
