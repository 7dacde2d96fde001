"""The limit on simultaneously open sockets, which `comun.descriptors` implements."""

from comun.descriptors import sockets_allowed

__all__ = ["sockets_allowed"]
