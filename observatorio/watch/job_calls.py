"""The routes that jobs call, in the forms of Healthchecks' ping API."""

import re
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache, partial
from urllib.parse import unquote_plus

from flask import Blueprint, Response, jsonify, request
from werkzeug.exceptions import NotFound
from werkzeug.routing import PathConverter

from comun.access import JOB_CALLS, parse_report, split_job_path, split_query_token
from comun.config.targets import Job, Target, Targets, compose_name
from comun.i18n.language import _
from comun.middleware import allow_parameters
from comun.text import clean

_ENDS_IN_DATE = re.compile(
    r"""( (?<!\d) (19|20)\d\d / (0?[1-9]|1[0-2]) / (0?[1-9]|[12]\d|3[01])  # 2026/12/28
        | ^ [0-3]?\d / [0-3]?\d / (19|20)\d\d                             # 28/12/2026
        | ^ [0-3]\d / [0-3]\d / \d\d                                      # 12/28/26
        ) /* $""",
    re.VERBOSE,
)


class _RestConverter(PathConverter):
    """Matches stray slashes too. Werkzeug would redirect, and `curl -f` takes a redirect for a success."""

    regex = "(?s:.+)"
    part_isolating = False


def make_job_routes(
    targets: Targets,
    record: Callable[..., object],
    has_started: Callable[[Target, str], bool] = lambda _target, _run_id: False,
) -> Blueprint:
    """Return the blueprint of `/heartbeat/…`. The functions are `TargetCalls`'; the guard has checked the token."""
    blueprint = Blueprint("heartbeats", __name__)
    blueprint.record_once(lambda state: state.app.url_map.converters.update(heartbeat=_RestConverter))

    def record_call(name: str, report: str = "") -> Response:
        allow_parameters("token", "rid", "create")  # Healthchecks' clients send the last two
        _token, name, report = split_job_path(f"{name}/{report}", _Tokens(targets))
        if (target := _find_job(targets, name)) is None:
            raise NotFound(_("No hay ningún destino de latido llamado «{name}».", name=clean(name, 64)))
        report = report or split_query_token(request.args.get("token", ""), _Tokens(targets)[name])[1]
        run_id = request.args.get("rid", "")
        if not report:
            run_id, report = _find_appended_report(request.query_string, partial(has_started, target))
        run = {"run_id": run_id} if run_id else {}
        if not report:
            record(target, **run)
        elif (outcome := parse_report(report)) is None:
            raise NotFound(_("Tras el nombre del destino solo puede ir start, fail, log o un código de salida."))
        elif outcome != "log":
            record(target, outcome, **run)
        return jsonify(status="ok", target=target.name)

    for rule in ("<heartbeat:name>", "<name>/<path:report>"):  # Flask adds HEAD
        blueprint.add_url_rule(JOB_CALLS + rule, view_func=record_call, methods=["GET", "POST"])
    return blueprint


def _find_appended_report(query: bytes, has_started: Callable[[str], bool]) -> tuple[str, str]:
    """Return the run's id, and the report that `"$URL/$?"` leaves in a parameter other than the token.

    A slash belongs to the id if it is percent-encoded, or if a run has started with that whole id. So does one
    in a date, unless a run has started with the part before it.
    """
    parameters = re.split(r"&|\?(?=rid=|create=)", query.decode(errors="replace"))  # `$URL/1?rid=…` has a second `?`
    values = dict(parameter.partition("=")[::2] for parameter in parameters)
    encoded_id = re.sub(r"(?i)(%0D|%0A|%20)+$", "", values.get("rid", ""))  # as from a script with CRLF line ends
    whole_id = unquote_plus(encoded_id)
    if after_create := values.get("create", "").partition("/")[2].strip("/"):
        return whole_id, after_create
    before, slash, suffix = encoded_id.rstrip("/").rpartition("/")
    if not slash or not parse_report(suffix) or has_started(whole_id):
        return whole_id, ""
    shorter_id = unquote_plus(before)
    if _ENDS_IN_DATE.search(encoded_id) and not has_started(shorter_id):
        return whole_id, ""
    return shorter_id, suffix


def _find_job(targets: Targets, name: str) -> Target | None:
    """Return the job with this name, or else the only one whose name differs from it in case."""
    name = compose_name(name)
    target = targets.named(name) or _index_by_folded_name(targets.current()).get(name.casefold())
    return target if target and isinstance(target.probe, Job) else None


@lru_cache(maxsize=1)
def _index_by_folded_name(version: Targets) -> dict[str, Target | None]:
    index: dict[str, Target | None] = {}
    for target in version:
        name = target.name.casefold()
        index[name] = None if name in index else target
    return index


class _Tokens(Mapping[str, str]):
    def __init__(self, targets: Targets) -> None:
        self._targets = targets

    def __getitem__(self, name: str) -> str:
        target = _find_job(self._targets, name)
        if target and isinstance(target.probe, Job):
            return target.probe.token
        raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        return (target.name for target in self._targets if target.name in self)

    def __len__(self) -> int:
        return sum(1 for _name in self)


def map_job_tokens(targets: Targets) -> Mapping[str, str]:
    """Return a view of the token of each job, by name; empty if it has none. It follows edits."""
    return _Tokens(targets)
