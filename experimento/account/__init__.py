"""Accounting for any Celery application: join its journals, broker and witnesses to find each request's outcome."""
