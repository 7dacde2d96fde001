"""Run reports. Add a format as a module here, and register it in `formats`."""
