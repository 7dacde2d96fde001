"""Locate the Chromium used for browser tests and screenshots."""

import shutil

# The shell is the same engine without its windows: a page costs a fifth of the CPU.
PROGRAMS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")


def find_browser() -> str | None:
    """Return the path of the first Chromium that this machine has."""
    return next(filter(None, map(shutil.which, PROGRAMS)), None)
