from tests.integration.conftest import (
    _end_retries,
    _loops,
    _reuse_provenance,
    broker,
    broker_url,
    pytest_itemcollected,
    rabbitmq_url,
    tcp_url,
)

__all__ = [
    "_end_retries",
    "_loops",
    "_reuse_provenance",
    "broker",
    "broker_url",
    "pytest_itemcollected",
    "rabbitmq_url",
    "tcp_url",
]
