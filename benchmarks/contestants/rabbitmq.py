"""The suite with RabbitMQ as its message broker, for comparison with the embedded broker."""

from benchmarks.contestants import Running, suite
from benchmarks.stand import BenchmarkFailed, Stand, free_port
from tests.support.rabbitmq import SERVER, RabbitMQ


def start(stand: Stand) -> Running:
    """Start RabbitMQ and the suite on the stand; `up` starts the embedded store itself."""
    if not SERVER.exists():
        raise BenchmarkFailed("RabbitMQ no está instalado (apt-get install rabbitmq-server).")
    names = free_port()
    server = RabbitMQ(stand.directory, names)
    stand.spawn("epmd", "epmd", "-port", str(names), "-address", "127.0.0.1")
    stand.spawn("rabbitmq", str(SERVER), env=server.environment)
    stand.wait_for(server.answers, "RabbitMQ", limit=60)
    return suite.start(stand, BROKER_URL=server.url)
