"""Version checks for stored data (docs/formats.md). Data in a newer format is rejected."""

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.text import clean

BROKER_VERSION = 1  # the version of the store's keys, unless `store.FORMAT` has another
SUMMARY_VERSION = 1  # of a run's summary.json, which `experimento` writes and the panel reads


class NewerFormat(ConfigurationError):
    """Raised when stored data has a format version above the one that this release reads."""


def check_version(source: object, found: object, supported: int) -> None:
    """Raise NewerFormat if `found`, a whole number or its digits, is above `supported`; `source` names the data."""
    if isinstance(found, str) and found.isascii() and found.isdecimal():
        is_newer = float(found) > supported  # `int` refuses very long numbers
    else:
        is_newer = type(found) is int and found > supported
    if is_newer:
        raise NewerFormat(
            _(
                "{source}: tiene la versión {found} del formato, y esta suite lee hasta la {supported}. "
                "Actualice la suite.",
                source=source,
                found=clean(found, 20),
                supported=supported,
            )
        )
