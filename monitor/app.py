"""The monitor's entry point.

`flask run` serves `app`, `celery -A app.celery worker` runs `celery`, and the `up` command serves `server` (ASGI).
"""

import sys
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from comun import dependencies, signals

signals.bind_server_worker_to_parent()  # the imports below may take a second
dependencies.require()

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
from monitor.serving.asgi import make_asgi_app, make_flask_cli_app
from monitor.serving.shortcut import LateBound
from monitor.web import create_app
from monitor.worker import bus, celery, figures, intake, journal, outbox, results, settings, targets
from observatorio.panel import metrics, snapshot
from observatorio.panel.api import Sources, make_api
from observatorio.panel.panel import Panel
from observatorio.panel.run_process import RunProcess
from observatorio.panel.runs import Runs
from observatorio.panel.runs_api import RunSources, make_runs_api
from observatorio.panel.target_board import TargetBoard
from observatorio.watch.job_calls import make_job_routes, map_job_tokens

__all__ = ["app", "application", "celery", "server"]

configure_log_format(settings.log_format, Role.API.id)  # in a worker, Celery's logging setup replaces this one
client = store.connect(settings.store, timeout=0.5)  # the panel's requests time out after 2.5 s
read = partial(snapshot.read_snapshot, client, queues.connect(settings.broker_url, client, patience=1.0))
list_supervised = partial(list_supervised_processes, settings.var_dir, settings.broker_url)
read_durability = partial(store_requirements.read_durability, client)
calls = TargetCalls(bus.store)
app = create_app(
    intake=intake,
    outbox=outbox,
    results=results,
    given_up=partial(heartbeat.read_given_up, bus.store),
    check_store=partial(store_requirements.check, settings),
    targets=targets,
    calls=calls,
)
app.register_blueprint(make_job_routes(targets, calls.record, calls.has_started))
app.register_blueprint(
    make_api(
        Sources(
            panel=Panel(read, settings.monitor_target, settings.check_deadline, list_supervised, read_durability),
            figures=figures,
            journal=journal,
            outbox=outbox,
            metrics=metrics.build_registry(read, settings.monitor_target, settings.check_deadline),
            target=settings.monitor_target,
            deadline=settings.check_deadline,
            board=TargetBoard(client, settings, targets),
        )
    )
)
app.register_blueprint(
    make_runs_api(
        RunSources(Runs(settings.runs_dir), RunProcess(settings), has_token=bool(settings.monitor_token)),
    )
)
refusal = make_guard(
    token=settings.monitor_token,
    allow_public=settings.monitor_allow_public,
    hosts=(settings.monitor_host, *settings.monitor_hosts.split(",")),
    heartbeat_tokens=map_job_tokens(targets),
    sites=settings.monitor_hosts.split(","),
)
code_watch = CodeWatch(bus.store, Role.API)
watch_routes(app, code_watch)
beat = heartbeat.make_server_callback(bus.store, Role.API.id, code_watch.start)
protect(app, refusal=refusal, beat=beat)
# Both look up `app` for each request, so that `app = Middleware(app)` takes effect.
server = make_asgi_app(
    LateBound(lambda: app), accept=intake.accept_async, beat=beat, has_shortcut=settings.monitor_shortcut
)
application = make_flask_cli_app(LateBound(lambda: app))  # `flask run` uses this if `app` is no longer a Flask object

# Add your own routes, hooks, middleware and tasks here.
