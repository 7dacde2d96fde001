"""The Celery application and its brokers.

To add a broker, write a module with its kombu transport and its `interface.Queues`, and select it in `queues`.
"""
