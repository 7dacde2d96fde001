"""Limits that the command line and experiment files share."""

SLOWEST = 0.001  # requests per second
FASTEST = 100_000  # requests per second
REQUEST_TIMEOUT = 10  # seconds, unless `--timeout` or `[load] timeout` says otherwise
