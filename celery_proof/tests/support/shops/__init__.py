"""Small Celery applications, generated from a seed, with the truth about each of their requests."""
