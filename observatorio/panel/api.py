"""Read-only Flask routes: the panel and its data, history, badges, API documentation and metrics."""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple, cast

from flask import Blueprint, Flask, Response, jsonify, request
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4

from comun.checks import Check
from comun.config.settings import Settings
from comun.config.targets import DEFAULT
from comun.errors import StoreUnavailable
from comun.i18n.figures import round_share
from comun.i18n.language import _
from comun.ids import get_key, requested_at
from comun.messages import DEADLINE, Status
from comun.middleware import allow_parameters
from comun.store.outbox import Outbox
from observatorio.counters.call_center import RECENT, CounterStore
from observatorio.panel import badges, history, pages, query, targets_api
from observatorio.panel.metrics import TargetCollector
from observatorio.panel.openapi import get_document
from observatorio.panel.panel import Panel
from observatorio.panel.panel_state import describe_check
from observatorio.panel.responses import METRICS
from observatorio.panel.target_board import TargetBoard
from observatorio.watch.targets.journal import Journal
from observatorio.watch.targets.roster import WatchedTarget

IN_FLIGHT_SAMPLE = 2_000  # the newest checks in flight, among which those of one target are sought


class Sources(NamedTuple):
    """The collaborators and settings of the routes. `target` is the required availability, from 0 to 1."""

    panel: Panel
    figures: CounterStore
    journal: Journal
    outbox: Outbox
    metrics: CollectorRegistry
    target: float
    deadline: float = DEADLINE  # seconds
    now: Callable[[], float] = time.time
    board: TargetBoard | None = None  # by default, one that has only the call center


def make_api(sources: Sources) -> Blueprint:
    """Build the blueprint, without opening any connection."""
    api = Blueprint("api", __name__, template_folder="templates")
    api.record_once(lambda state: pages.serve_static_files(cast(Flask, state.app)))
    board = sources.board or TargetBoard(
        sources.journal.client, Settings(monitor_target=sources.target, check_deadline=sources.deadline)
    )
    targets_api.add_routes(api, board, sources.deadline, sources.now)
    _add_figure_routes(api, sources, board)

    # Pages for people ignore unknown parameters: mail and chat programs add their own to a link.
    @api.get("/")
    def show_panel() -> str:
        return pages.render_panel()

    @api.get("/api/state")
    def show_state() -> Response:
        allow_parameters()
        body, tag = sources.panel.state(board)
        response = Response(body, mimetype="application/json")
        response.set_etag(tag)
        response.make_conditional(request)
        return response

    @api.get("/openapi.json")
    def show_openapi() -> Response:
        allow_parameters()
        return jsonify(get_document())

    @api.get("/docs")
    def show_docs() -> str:
        return pages.render_docs()

    @api.get("/metrics")
    def show_metrics() -> Response:
        allow_parameters("target")
        target = query.read_target(board.find)
        collector = TargetCollector(board, sources.now(), target)
        if target is not None:
            return Response(generate_latest(collector), content_type=CONTENT_TYPE_PLAIN_0_0_4)
        page = generate_latest(sources.metrics)
        with suppress(StoreUnavailable):  # `suite_broker_up` reports it
            page += generate_latest(collector)
        return Response(page, content_type=CONTENT_TYPE_PLAIN_0_0_4)

    return api


def _add_figure_routes(api: Blueprint, sources: Sources, board: TargetBoard) -> None:
    """Add the routes that describe the call center, or the target that the parameter `target` names."""
    default = query.require_target(board.find, DEFAULT)

    @api.get("/api/history")
    def show_history() -> Response:
        allow_parameters("window", "from", "to", "target")
        target = query.read_target(board.find) or default
        now = int(sources.now())
        _name, length = query.read_window("24h")
        end = query.read_integer("to", now + 1, 0, query.MAX_EPOCH_SECOND)
        start = query.read_integer("from", max(0, end - length), 0, query.MAX_EPOCH_SECOND)
        counters = board.counters[target.key]
        plan = history.plan_history(start, end, now, sources.deadline, counters.levels)
        report = history.build_history(
            plan,
            counters.chunks(plan.chunks),
            sources.journal.read_timeline(sources.now()),
            None,
            sketches=counters.sketches(plan.sketched),
            target=target.name,
            incidents=board.incidents(target),
        )
        report["unknown_seconds"] = board.unknown_seconds(plan.start, plan.end, now)
        return jsonify(report)

    @api.get("/api/budget")
    def show_budget() -> Response:
        allow_parameters("target", "metric")
        target = query.read_target(board.find)
        metric = query.read_choice("metric", METRICS) or ("reported" if target else "service")
        objective = target.objective if target and metric == "reported" else sources.target
        return jsonify(board.budget(target or default, int(sources.now()), metric, objective))

    @api.get("/api/checks")
    def show_checks() -> Response:
        allow_parameters("status", "limit", "target")
        target = query.read_target(board.find) or default
        limit = query.read_integer("limit", 20, 1, RECENT)
        status = query.read_status()
        if status is Status.IN_FLIGHT:
            ids = sources.outbox.latest(IN_FLIGHT_SAMPLE if board.named else limit)
            checks = [Check(id_, status, (requested_at(id_),)) for id_ in ids if get_key(id_) == target.key][:limit]
        else:
            checks = board.recent(target, limit, status)
        return jsonify(checks=[describe_check(check, sources.deadline, board.named) for check in checks])

    @api.get("/badge/availability.svg")
    def show_badge() -> Response:
        return Response(
            badges.render_svg(*_read_badge(sources, board)),
            mimetype="image/svg+xml",
            headers={"Cache-Control": "max-age=60"},
        )

    @api.get("/badge/availability.json")
    def show_shields() -> Response:
        return jsonify(badges.render_shields(*_read_badge(sources, board)))


def _read_badge(sources: Sources, board: TargetBoard) -> tuple[str, float | None, str, str]:
    """Return the name of the requested window, its availability, its verdict and whose availability it is.

    Without parameters, it is the monitor's own, unless the call center is a real component: then it is that one's.
    """
    allow_parameters("window", "target", "metric", "lang")
    name, length = query.read_window("24h")
    requested = query.read_target(board.find)
    metric = query.read_choice("metric", METRICS)
    target = requested or board.default()
    now = int(sources.now())
    figures, _sample = board.measured(target, now + 1 - length, now + 1, now)
    if metric == "reported" or (metric is None and (requested or not target.is_simulated)):
        is_met = (figures.reported.ratio or 0) >= target.objective
        return name, figures.reported.ratio, "met" if is_met else "not_met", _name_subject(target)
    subject = _("monitor") if metric or board.named else ""
    service = figures.service
    served = round_share(service.good, service.total, [sources.target]) if service.total else None
    return name, served, board.judge_service(target, now + 1 - length, now + 1, now, sources.target), subject


def _name_subject(target: WatchedTarget) -> str:
    return _("receptor") if target.is_default else target.name
