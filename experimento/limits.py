"""Limits that the command line and experiment files share."""

SLOWEST, FASTEST = 0.001, 100_000  # requests per second
