"""Limits and defaults that the command line shares with experiment files and the commands' work."""

SLOWEST = 0.001  # requests per second
FASTEST = 100_000  # requests per second
REQUEST_TIMEOUT = 10  # seconds, unless `--timeout` or `[load] timeout` says otherwise
MAX_PROBES = 12  # of a search for the capacity, by default
MOST_PROBES = 40
LEAST_REPETITIONS = 20  # of a repeated fault, by default
MOST_REPETITIONS = 10_000

# The mean seconds between a user's requests during a fault, by default.
SUITE_PAUSE = 0.25
STOCK_PAUSE = 2.0  # stock Celery handles about 80 checks a second, so 100 users must pause longer
OTHER_PAUSE = 1.0  # for another system: the default of `load`
