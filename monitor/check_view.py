"""Adapt one handler of `GET /status` to Flask, so that the view and the shortcut (`serving/`) run the same code."""

import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from flask import Flask, Response, current_app, request
from werkzeug.exceptions import MethodNotAllowed

from comun.messaging.code_watch import CodeWatch
from comun.middleware import Query, code_watches, read_query
from monitor.intake import Intake

Accept = Callable[[], Awaitable[str]]  # accepts a check and returns its id
Handler = Callable[[Query, Accept], Any]  # a coroutine function that returns what a Flask view returns
# Key of the WSGI environment: the id or the error of a check that the shortcut accepted before it fell back to Flask.
EARLIER_OUTCOME = "monitor.earlier_outcome"


class CheckView:
    """The Flask view of a handler. To a decorator it is a plain function that returns a `Response`.

    The shortcut calls only the handler, so it turns itself off for a decorated view.
    """

    def __init__(self, intake: Intake, handler: Handler) -> None:
        self.intake = intake
        self.handler = handler
        for name in ("__module__", "__name__", "__qualname__", "__doc__"):  # Flask and its extensions read these
            setattr(self, name, getattr(handler, name))

    def __call__(self) -> Response:
        if request.method == "HEAD":  # Flask routes HEAD to GET views, but HEAD must not create a check
            raise MethodNotAllowed(valid_methods=["GET"])
        if request.method == "OPTIONS":  # nor must a preflight, if a user has added that method to the route
            return current_app.make_default_options_response()
        return current_app.make_response(self._run_handler())

    def _run_handler(self) -> Any:
        result = self.handler(read_query(), self._accept)
        if not inspect.iscoroutine(result):  # a decorator has answered in the handler's place
            return result
        try:
            result.send(None)  # it runs to its end, because `_accept` blocks this thread instead of suspending
        except StopIteration as end:
            return end.value
        result.close()
        raise RuntimeError("the handler of GET /status can await only its second argument")

    async def _accept(self) -> str:
        outcome = request.environ.pop(EARLIER_OUTCOME, None)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome or self.intake.accept()


def make_check_view(intake: Intake) -> Callable[[Handler], CheckView]:
    """Return a decorator that turns a handler into a Flask view, whose checks go to `intake`."""
    return partial(CheckView, intake)


def watch_routes(app: Flask, code_watch: CodeWatch) -> None:
    """Report the exceptions of every route, and an endless loop in `GET /status`."""
    code_watches[app] = code_watch
    for view in map(inspect.unwrap, app.view_functions.values()):
        if isinstance(view, CheckView):
            code_watch.add_entry_point(view.handler)
