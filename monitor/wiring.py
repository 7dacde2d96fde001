"""Wiring of the monitor's API: the routes of a check from `web.py`, the panel, the access guard and the heartbeat.

`app.py` calls `build_app`. Nothing here needs an edit to add a route. `worker.py` makes the objects that the API shares
with the monitor's worker.
"""

from functools import partial

from flask import Blueprint, Flask

from comun import store
from comun.access import make_guard
from comun.config.discovery import list_supervised_processes
from comun.log_lines import configure_log_format
from comun.messages import Role
from comun.messaging import queues
from comun.messaging.code_watch import CodeWatch
from comun.middleware import protect
from comun.store import heartbeat
from comun.store import requirements as store_requirements
from comun.store.target_calls import TargetCalls
from monitor.check_view import watch_routes
from monitor.web import create_app
from monitor.worker import bus, figures, intake, intake_files, journal, outbox, results, settings, targets
from observatorio.panel import metrics, snapshot
from observatorio.panel.api import Sources, make_api
from observatorio.panel.panel import Panel
from observatorio.panel.run_process import RunProcess
from observatorio.panel.runs import Runs
from observatorio.panel.runs_api import RunSources, make_runs_api
from observatorio.panel.target_board import TargetBoard
from observatorio.watch.job_calls import make_job_routes, map_job_tokens

configure_log_format(settings.log_format, Role.API.id)  # in a worker, Celery's logging setup replaces this one

# How the panel reads the suite's state.
client = store.connect(settings.store, timeout=0.5)  # the panel's requests time out after 2.5 s
read = partial(snapshot.read_snapshot, client, queues.connect(settings.broker_url, client, patience=1.0))
list_supervised = partial(list_supervised_processes, settings.var_dir, settings.broker_url)

calls = TargetCalls(bus.store)  # the calls of scheduled jobs to `/heartbeat/NAME`
code_watch = CodeWatch(bus.store, Role.API)  # reports an error in an edited route, with its line
# Tells the panel that the API lives. Its first call also starts the API's background work.
beat = heartbeat.make_server_callback(
    bus.store, Role.API.id, code_watch.start, intake_files.start_accepting, fields=intake_files.beat_fields
)
refusal = make_guard(
    token=settings.monitor_token,
    allow_public=settings.monitor_allow_public,
    hosts=(settings.monitor_host, *settings.monitor_hosts.split(",")),
    heartbeat_tokens=map_job_tokens(targets),
    sites=settings.monitor_hosts.split(","),
)


def build_app() -> Flask:
    """Return a new Flask application with all of the monitor's routes, behind the access guard."""
    app = create_app(
        intake=intake,
        outbox=outbox,
        results=results,
        given_up=partial(heartbeat.read_given_up, bus.store),
        check_store=partial(store_requirements.check, settings),
        check_disk=intake_files.check,
        targets=targets,
        calls=calls,
    )
    app.register_blueprint(make_job_routes(targets, calls.record, calls.has_started))
    app.register_blueprint(_build_panel_routes())
    app.register_blueprint(_build_run_routes())
    watch_routes(app, code_watch)
    protect(app, refusal=refusal, beat=beat)
    return app


def _build_panel_routes() -> Blueprint:
    """Return the panel's page, its JSON under `/api/`, and `/metrics`."""
    sources = Sources(
        panel=Panel(read, settings.monitor_target, settings.check_deadline, list_supervised),
        figures=figures,
        journal=journal,
        outbox=outbox,
        metrics=metrics.build_registry(read, settings.monitor_target, settings.check_deadline),
        target=settings.monitor_target,
        deadline=settings.check_deadline,
        board=TargetBoard(client, settings, targets),
    )
    return make_api(sources)


def _build_run_routes() -> Blueprint:
    """Return the routes with which the panel starts, lists and compares loads."""
    sources = RunSources(Runs(settings.runs_dir), RunProcess(settings), has_token=bool(settings.monitor_token))
    return make_runs_api(sources)
