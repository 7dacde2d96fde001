"""The commands. Add one as a module here, and register it in `experimento/__main__.py`."""
