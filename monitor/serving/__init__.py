"""Run the Flask application under an ASGI server: entry point, WSGI bridge, thread pool and `/status` shortcut."""
