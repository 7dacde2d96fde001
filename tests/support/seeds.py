"""The seeds that a generated test tries."""

import os


def read_seeds(default: str) -> list[int]:
    """Return the seeds of the variable `SEEDS`, such as `0-9,31`."""
    seeds = []
    for span in os.environ.get("SEEDS", default).split(","):
        first, _dash, last = span.partition("-")
        seeds += range(int(first), int(last or first) + 1)
    return seeds
