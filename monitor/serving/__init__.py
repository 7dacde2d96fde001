"""Serving the Flask application from an ASGI server: the WSGI bridge, its threads, and the shortcut's conditions."""
