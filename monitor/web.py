"""The monitor's Flask application. `GET /status` starts a check, and answers without waiting for its result."""

from collections.abc import Callable

from flask import Flask, request  # noqa: F401 `request` is for your own hooks and routes
from flask.typing import ResponseReturnValue

from comun.config.targets import NO_TARGETS, Targets
from comun.messages import Hop
from comun.middleware import Query, build_json_response, configure_app
from comun.store.outbox import Outbox
from comun.store.target_calls import TargetCalls
from monitor.check_view import Accept, make_check_view
from monitor.health import add_health_routes
from monitor.intake import Intake
from monitor.results import Results
from monitor.status_options import StatusOptions

ENQUEUED = Hop.REQUESTED.message()  # "Solicitud de consulta de estado encolada exitosamente."


def create_app(
    *,
    intake: Intake,
    outbox: Outbox,
    results: Results,
    given_up: Callable[[], list[str]] = list,
    check_store: Callable[[], None] = lambda: None,
    check_disk: Callable[[], None] = lambda: None,
    targets: Targets = NO_TARGETS,
    calls: TargetCalls | None = None,
) -> Flask:
    """Build the application. `wiring.py` calls this.

    `intake` is the object that enqueues checks. A plain `GET /status` needs none of the other arguments.
    """
    app = Flask(__name__)
    configure_app(app)
    options = StatusOptions(intake, outbox, results, targets, calls)

    # `make_check_view` passes the view two arguments: the URL's parameters, and the function that enqueues a check.
    # The view is `async` because one thread serves many clients, so a call such as `time.sleep` would hold up all.
    # It may await only `enqueue_check` and `options`, because under `flask run` there is no event loop.
    @app.get("/status")
    @make_check_view(intake)  # put your own decorators above this line
    async def request_check(query: Query, enqueue_check: Accept) -> ResponseReturnValue:
        if query:  # as in `/status?wait=5`, which waits for the result
            return await options.request_check(query, enqueue_check)

        # This does the job of `celery.send_task("platform_request", queue="platform")`. But it first saves the check's
        # id on the disk, and in the *outbox*: a list in Redis, from which the monitor sends again whatever gets lost.
        check_id = await enqueue_check()
        return build_json_response({"status": ENQUEUED, "id": check_id}, location=f"/status/{check_id}")

    app.add_url_rule("/status/<check_id>", view_func=options.show_check)  # the result, once it has arrived
    add_health_routes(app, outbox, given_up, check_store, check_disk)
    return app
