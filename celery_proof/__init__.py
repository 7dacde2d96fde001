"""`diagnose` and `accept`: find out why a Celery application loses tasks, and prove it with injected faults.

This package is optional. It builds on `experimento`, which reaches it only through `celery_proof.extension`.
"""
