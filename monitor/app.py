"""The monitor's entry point. Add your own routes at the end of this file, as in any Flask application:

    @app.get("/hello")
    def hello():
        return {"hello": "world"}

`flask run` serves `app`, `celery -A app.celery worker` runs `celery`, and the `up` command serves `server` (ASGI).
"""

import sys
from pathlib import Path

# This lets the imports below work from inside `monitor/` too.
sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from comun import dependencies, signals

signals.bind_server_worker_to_parent()  # the imports below may take a second
dependencies.require()  # stops with a clear message if the installed packages are out of date

from comun.config import env_files

env_files.load_for_role()  # the project's `.env`, before any module that may read `os.environ`

from monitor.serving.asgi import make_asgi_app, make_flask_cli_app
from monitor.serving.shortcut import LateBound
from monitor.wiring import beat, build_app
from monitor.worker import bus, celery, intake, results, settings  # noqa: F401 your code below may use them

app = build_app()  # an ordinary Flask application, with `GET /status` from `web.py`, and the panel

# Both look up `app` for each request, so that `app = Middleware(app)` takes effect.
server = make_asgi_app(
    LateBound(lambda: app), accept=intake.accept_async, beat=beat, has_shortcut=settings.monitor_shortcut
)
application = make_flask_cli_app(LateBound(lambda: app))  # `flask run` uses this if `app` is no longer a Flask object

# Add your own routes, hooks, middleware and tasks here.
