"""A tutorial-style implementation: Celery's defaults, `flask run` and one message per event."""

from benchmarks.contestants import Running
from benchmarks.stand import Stand, free_port

WORKERS = {"log_manager": "logs", "monitor": "monitor", "message_platform": "platform", "receptor": "callcenter"}


def start(stand: Stand) -> Running:
    """Start a broker, four workers and Flask's development server, as in the README's manual setup."""
    env = {"CELERY_BROKER_URL": stand.broker()}
    for module, queue in WORKERS.items():
        stand.python(
            queue, "celery", "-A", f"{__name__}.{module}.celery", "worker", "--loglevel=info", "-Q", queue, env=env
        )
    port = free_port()
    stand.python("api", "flask", "--app", f"{__name__}.monitor", "run", f"--port={port}", env=env)
    return Running(port, stand.directory / "call_center_status.txt", stand.processes)
