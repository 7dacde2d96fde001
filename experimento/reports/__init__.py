"""Render a run's summary as a report. To add a format, write a module here and register it in `formats`."""
