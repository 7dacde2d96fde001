"""The monitor's health probes, for Kubernetes or a load balancer."""

from collections.abc import Callable
from functools import cache

from flask import Flask, Response, jsonify

from comun.errors import ConfigurationError, FilesUnavailable, StoreUnavailable
from comun.i18n.language import _
from comun.middleware import allow_parameters
from comun.store.outbox import Outbox


def add_health_routes(
    app: Flask,
    outbox: Outbox,
    given_up: Callable[[], list[str]],
    check_store: Callable[[], None],
    check_disk: Callable[[], None],
) -> None:
    """Add `/health/live` and `/health/ready`.

    `given_up` returns the names of the processes that the supervisor has stopped restarting. `check_store` raises
    ConfigurationError if the store does not meet the suite's requirements; once it passes, it is not called again.
    `check_disk` raises FilesUnavailable while no check can be saved.
    """
    check_store_once = cache(check_store)  # an exception is not cached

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
        try:
            check_disk()
        except FilesUnavailable as exc:
            failing["VAR_DIR"] = str(exc)
        response = jsonify(ok=[_("proceso"), "broker"], failing=failing)
        response.status_code = 503 if failing else 200
        return response
