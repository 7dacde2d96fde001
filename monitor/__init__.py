"""Monitor: accepts checks over HTTP, keeps their results, re-sends what got lost."""

import comun  # noqa: F401 registers the old import paths
