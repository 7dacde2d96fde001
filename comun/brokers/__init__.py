"""Read-only access to the broker of another Celery application."""
