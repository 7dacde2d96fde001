"""Read the journals of `celery_accounting`: events, tasks, gaps, rotation and worker settings."""
