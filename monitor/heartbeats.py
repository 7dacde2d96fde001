"""The route that heartbeat targets call."""

from collections.abc import Callable

from flask import Blueprint, Response, jsonify
from werkzeug.exceptions import NotFound

from comun.config.targets import Heartbeat, Target, Targets
from comun.i18n.language import _
from comun.text import clean
from monitor.middleware import HEARTBEATS
from monitor.web import allow_parameters


def make_heartbeats(targets: Targets, record: Callable[[Target], object]) -> Blueprint:
    """Return the blueprint of `/heartbeat/<name>`. `record` stores a call; the guard has checked the token."""
    blueprint = Blueprint("heartbeats", __name__)

    @blueprint.route(f"{HEARTBEATS}<name>", methods=["GET", "POST"])  # Flask adds HEAD
    def record_call(name: str) -> Response:
        allow_parameters("token")
        target = targets.named(name)
        if target is None or not isinstance(target.probe, Heartbeat):
            raise NotFound(_("No hay ningún destino de latido llamado «{name}».", name=clean(name, 64)))
        record(target)
        return jsonify(status="ok", target=name)

    return blueprint


def map_heartbeat_tokens(targets: Targets) -> dict[str, str]:
    """Return the token of each heartbeat target that has one, by name."""
    return {
        target.name: target.probe.token
        for target in targets
        if isinstance(target.probe, Heartbeat) and target.probe.token
    }
