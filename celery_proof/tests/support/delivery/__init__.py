"""Check the rules and the advice of `diagnose` against real Celery workers.

`scenarios` draws the combinations, `application` writes one as a project, `deployment` runs it, and `checking` compares
the application's own rows with what `diagnose` said.
"""
