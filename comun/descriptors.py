"""The limit on simultaneously open sockets."""

from contextlib import suppress

_RESERVED = 48  # descriptors for the records, the terminal, the ledger, the broker and the interpreter itself
_WITHOUT_LIMIT = 2_000  # Windows has no such limit


def raise_socket_limit() -> int:
    """Raise the soft limit of open files as far as the system allows, and return how many sockets fit in it."""
    try:
        import resource  # noqa: PLC0415 - Unix only
    except ImportError:
        return _WITHOUT_LIMIT
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return _WITHOUT_LIMIT
    usual = _WITHOUT_LIMIT + _RESERVED
    # macOS refuses values above kern.maxfilesperproc, even below the hard limit: a modest value is tried next.
    for limit in (usual,) if hard == resource.RLIM_INFINITY else (hard, min(hard, usual)):
        if soft < limit:
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
                soft = limit
    return max(4, soft - _RESERVED)
