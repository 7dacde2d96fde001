"""The monitor role: accepts checks over HTTP, stores their results and re-sends lost checks.

Read `web.py` and `tasks.py` first. `app.py` is the entry point. `wiring.py` and `worker.py` add the panel and the
watching of targets, which are in `observatorio`. `serving` is the ASGI entry point.
"""
