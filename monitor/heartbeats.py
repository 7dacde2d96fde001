"""The routes that heartbeat targets call, in the forms of Healthchecks' ping API."""

from collections.abc import Callable, Iterator, Mapping

from flask import Blueprint, Response, jsonify
from werkzeug.exceptions import BadRequest, NotFound

from comun.config.targets import Heartbeat, Targets
from comun.i18n.language import _
from comun.text import clean
from monitor.middleware import HEARTBEATS, split_heartbeat_path
from monitor.web import allow_parameters

MAX_EXIT_STATUS = 255


def make_heartbeats(targets: Targets, record: Callable[..., object]) -> Blueprint:
    """Return the blueprint of `/heartbeat/…`. `record` is `TargetCalls.record`; the guard has checked the token."""
    blueprint = Blueprint("heartbeats", __name__)

    def record_call(name: str, report: str = "") -> Response:
        allow_parameters("token", "rid", "create")  # Healthchecks' clients send the last two
        _token, name, report = split_heartbeat_path(f"{name}/{report}")
        target = targets.named(name)
        if target is None or not isinstance(target.probe, Heartbeat):
            raise NotFound(_("No hay ningún destino de latido llamado «{name}».", name=clean(name, 64)))
        if report.isdecimal() and int(report) > MAX_EXIT_STATUS:
            raise BadRequest(_("Un código de salida va de 0 a {most}.", most=MAX_EXIT_STATUS))
        if not report:
            record(target)
        elif report != "log":
            record(target, str(int(report)) if report.isdecimal() else report)
        return jsonify(status="ok", target=name)

    for rule in ("<name>", "<name>/<path:report>"):  # Flask adds HEAD
        blueprint.add_url_rule(HEARTBEATS + rule, view_func=record_call, methods=["GET", "POST"])
    return blueprint


class _Tokens(Mapping[str, str]):
    def __init__(self, targets: Targets) -> None:
        self._targets = targets

    def __getitem__(self, name: str) -> str:
        target = self._targets.named(name)
        if target and isinstance(target.probe, Heartbeat) and target.probe.token:
            return target.probe.token
        raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        return (target.name for target in self._targets if target.name in self)

    def __len__(self) -> int:
        return sum(1 for _name in self)


def map_heartbeat_tokens(targets: Targets) -> Mapping[str, str]:
    """Return a view of the token of each heartbeat target that has one, by name. It follows edits."""
    return _Tokens(targets)
