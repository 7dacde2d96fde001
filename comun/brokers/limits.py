"""Recognise a broker that turns a client away because it has reached a limit."""

import re

_LIMITS = {  # the server's words → the setting to raise
    r"max number of clients": "maxclients",
    r"node connection limit": "connection_max",
    r"vhost.*connection limit": "max-connections (vhost)",
    r"connection limit": "max-connections (user)",
    r"maximum allowed.* limit|channel_max": "max-channels",
    r"used memory > 'maxmemory'": "maxmemory",
    r"connection blocked": "vm_memory_high_watermark / disk_free_limit",
}


def name_client_limit(error: BaseException | None) -> str:
    """Return the setting of Redis or RabbitMQ that a client's error is about, or an empty string."""
    return next((setting for words, setting in _LIMITS.items() if re.search(words, str(error))), "")
