"""The experiment's tools: start the suite, put load on it, account for every check, judge."""

import comun  # noqa: F401 registers the old import paths
