"""Findings about a Celery application: their causes, evidence and remedies."""
