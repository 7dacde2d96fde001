"""The monitor role: accepts checks over HTTP, stores their results and re-sends lost checks.

The modules at this level are the request path. `counters` counts checks, `targets` follows their state and alerts,
`observability` watches the suite, `dashboard` serves the panel and the metrics, and `serving` is the ASGI entry point.
"""

import comun  # noqa: F401 registers the old import paths
