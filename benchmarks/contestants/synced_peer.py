"""huey on a broker that syncs each write, so that a power cut loses no queued message."""

from benchmarks.contestants import Running, peer
from benchmarks.stand import Stand


def start(stand: Stand) -> Running:
    """Start the huey contestant with `appendonly yes` and `appendfsync always`."""
    return peer.start(stand, is_synced=True)
