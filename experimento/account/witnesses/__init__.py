"""Witnesses: sources that confirm the effect of a request. Add one here, and build it in `system/sources.py`."""
