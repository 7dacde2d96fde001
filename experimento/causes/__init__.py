"""The causes of lost, late, failed and repeated Celery tasks, one module each.

To add one, write a module that defines a `model.Cause` with its rules, and give it a row in `catalogue.Diagnosis`.
"""
