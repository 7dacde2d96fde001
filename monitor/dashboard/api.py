"""Read-only Flask routes: the panel and its data, history, badges, API documentation and metrics."""

import time
from collections.abc import Callable
from typing import Any, NamedTuple

from flask import Blueprint, Response, jsonify, request
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4

from comun.ids import requested_at
from comun.messages import DEADLINE, Check, Status
from comun.store.outbox import Outbox
from monitor.dashboard import badges, budget, history, pages, query
from monitor.dashboard.availability import Share, measure, sample, verdict, window
from monitor.dashboard.openapi import document
from monitor.dashboard.panel import Panel
from monitor.dashboard.panel_state import describe
from monitor.observability.counter_store import RECENT, CounterStore
from monitor.observability.journal import Journal
from monitor.observability.time_buckets import chunks_of
from monitor.web import only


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


def make_api(sources: Sources) -> Blueprint:
    """Build the blueprint, without opening any connection."""
    api = Blueprint("api", __name__)

    @api.get("/")
    def show_panel() -> str:
        only("lang")
        query.language()
        return pages.panel()

    @api.get("/api/state")
    def show_state() -> Response:
        only()
        body, tag = sources.panel.state()
        response = Response(body, mimetype="application/json")
        response.set_etag(tag)
        response.make_conditional(request)
        return response

    @api.get("/api/history")
    def show_history() -> Response:
        only("window", "from", "to")
        now = int(sources.now())
        _, length = query.window("24h")
        end = query.whole("to", now + 1, 0, query.FARTHEST)
        plan = history.plan(query.whole("from", max(0, end - length), 0, query.FARTHEST), end, now, sources.deadline)
        figures, events = sources.figures, sources.journal.events()
        chunks, sketches = figures.chunks(plan.chunks), figures.sketches(plan.sketched)
        return jsonify(history.compose(plan, chunks, events, figures.watched_since(), sketches=sketches))

    @api.get("/api/budget")
    def show_budget() -> Response:
        only()
        plan, figures = budget.plan(int(sources.now()), sources.deadline), sources.figures
        return jsonify(budget.compose(plan, figures.chunks(plan.chunks), figures.watched_since(), sources.target))

    @api.get("/api/checks")
    def show_checks() -> Response:
        only("status", "limit")
        limit, status = query.whole("limit", 20, 1, RECENT), query.status()
        if status is Status.IN_FLIGHT:
            return jsonify(checks=[_in_flight(check_id) for check_id in sources.outbox.latest(limit)])
        return jsonify(checks=[describe(check, sources.deadline) for check in sources.figures.recent(limit, status)])

    @api.get("/badge/availability.svg")
    def show_badge() -> Response:
        only("window")
        return Response(
            badges.svg(*_service(sources)), mimetype="image/svg+xml", headers={"Cache-Control": "max-age=60"}
        )

    @api.get("/badge/availability.json")
    def show_shields() -> Response:
        only("window")
        return jsonify(badges.shields(*_service(sources)))

    @api.get("/openapi.json")
    def show_openapi() -> Response:
        only()
        return jsonify(document())

    @api.get("/docs")
    def show_docs() -> str:
        only("lang")
        query.language()
        return pages.docs()

    @api.get("/metrics")
    def show_metrics() -> Response:
        only()
        return Response(generate_latest(sources.metrics), content_type=CONTENT_TYPE_PLAIN_0_0_4)

    return api


def _service(sources: Sources) -> tuple[str, Share, str]:
    """Return the name of the requested window, its service availability and its verdict."""
    name, length = query.window("24h")
    now = int(sources.now())
    buckets = window(now + 1 - length, now + 1, now, sources.deadline)
    chunks = sources.figures.chunks(chunks_of(buckets.spans))
    return name, measure(buckets, chunks, None).service, verdict(sample(buckets, chunks), sources.target)


def _in_flight(check_id: str) -> dict[str, Any]:
    return describe(Check(check_id, Status.IN_FLIGHT, (requested_at(check_id),)))
