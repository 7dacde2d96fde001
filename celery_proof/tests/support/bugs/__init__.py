"""Public bugs of Celery applications, rebuilt before and after their real fixes. They calibrate the severities."""
