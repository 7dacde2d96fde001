"""Witnesses: sources that confirm the effect of a request. Add one here, with a row in `system/evidence/sources.py`."""
