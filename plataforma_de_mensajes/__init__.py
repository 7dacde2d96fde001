"""The messaging platform role: relays requests to the receptor and answers to the monitor."""

import comun  # noqa: F401 registers the old import paths
