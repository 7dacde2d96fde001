"""Notice the ordinary edits of a role's `app.py` that Flask and Celery accept in silence, but that cannot work here."""

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from comun.i18n.language import _
from comun.messages import Role
from comun.messaging.celery_app import SuiteCelery

if TYPE_CHECKING:
    from flask import Flask

_AUTOMATIC_METHODS = {"HEAD", "OPTIONS"}


def describe_ineffective_edits(module_name: str) -> Iterator[str]:
    """Yield a warning for each such edit of a launcher that this process has imported."""
    launcher = sys.modules.get(module_name)
    if launcher is None or not hasattr(launcher, "celery"):
        return
    file = module_name.replace(".", "/") + ".py"
    if not isinstance(launcher.celery, SuiteCelery):
        yield _describe_replaced_app(file, "celery", "Celery")
    if module_name != Role.API.module:
        return

    from flask import Flask  # noqa: PLC0415 only the monitor has loaded it

    app = launcher.app
    if not isinstance(app, Flask):  # middleware around ours
        return
    if all(rule.rule != "/status" for rule in app.url_map.iter_rules()):
        yield _describe_replaced_app(file, "app", "Flask")
    for path, view in _list_shadowed_routes(app):
        yield _(
            "Aviso: su vista «{view}» nunca responde, porque la ruta {path} ya tiene otra. Elija otra ruta.",
            view=view,
            path=path,
        )


def _describe_replaced_app(file: str, name: str, library: str) -> str:
    return _(
        "Aviso: {file} sustituye «{name}» por otra aplicación, que no tiene lo que define la suite. "
        "Borre la línea «{name} = {library}(…)», y use la que ya existe.",
        file=file,
        name=name,
        library=library,
    )


def _list_shadowed_routes(app: Flask) -> Iterator[tuple[str, str]]:
    """Yield the path and view of each route whose methods all belong to an earlier one, which Flask prefers."""
    taken_methods: dict[str, set[str]] = {}
    for rule in app.url_map.iter_rules():
        methods = set(rule.methods or ()) - _AUTOMATIC_METHODS
        earlier_methods = taken_methods.setdefault(rule.rule, set())
        if methods and methods <= earlier_methods and not (rule.subdomain or rule.host):
            yield rule.rule, rule.endpoint
        earlier_methods |= methods
