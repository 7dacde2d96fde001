"""Exit codes shared by all commands."""

from enum import IntEnum


class Exit(IntEnum):
    """A command's exit code. Codes 64 to 77 follow BSD `sysexits.h`."""

    MET = 0  # requirements met, or the command succeeded
    NOT_MET = 1  # requirement not met
    INCONCLUSIVE = 2  # not enough evidence to decide
    BROKEN = 3  # reconciliation found lost, duplicated or unexpected requests
    INCOMPARABLE = 4  # the runs differ in load, settings, code or machine, so they cannot be compared
    USAGE = 64  # invalid arguments or configuration
    UNAVAILABLE = 69  # a required service is unreachable
    INTERNAL = 70  # a bug in this program
    DENIED = 77  # the service's token is missing or wrong
    INTERRUPTED = 130  # Ctrl-C
