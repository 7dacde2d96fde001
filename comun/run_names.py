"""Validate run names for the command line and the panel: letters of any script, but no paths or markup."""

import re
import unicodedata

LONGEST = 64  # characters
_LONGEST_BYTES = 200  # in UTF-8: with its time and a prefix, a folder's name must fit into 255 bytes
NAME = re.compile(rf"\w[\w.-]{{0,{LONGEST - 1}}}")
FOLDER = re.compile(r"\w[\w.-]{0,127}")


def normalize(name: str) -> str | None:
    """Return a valid name with its accents composed (macOS passes `ñ` as two characters); None for an invalid one."""
    name = unicodedata.normalize("NFC", name)
    return name if NAME.fullmatch(name) and len(name.encode()) <= _LONGEST_BYTES else None


def is_folder_name(name: str) -> bool:
    """Tell whether a run's folder may have this name."""
    return FOLDER.fullmatch(unicodedata.normalize("NFC", name)) is not None and len(name.encode()) < 256


def name_fault_page(language: str) -> str:
    """Return the file name of a fault run's page in another language than its own. The panel serves it."""
    return f"faults.{language}.html"
