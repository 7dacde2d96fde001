"""The monitor role: accepts checks over HTTP, stores their results and re-sends lost checks.

The modules at this level are the request path. `observability` counts checks and sends alerts, `dashboard` serves the
panel and the metrics, and `serving` runs the Flask application under an ASGI server.
"""

import comun  # noqa: F401 registers the old import paths
