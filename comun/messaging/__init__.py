"""The Celery application and its brokers. Add a broker as a transport here, and select it in `queues`."""
