"""Ways to send one request: HTTP, a command, or a Celery task."""
