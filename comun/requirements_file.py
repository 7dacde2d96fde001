"""Split `requirements.txt` into its locked lines, which have hashes, and those that a user has added.

pip refuses a file with both kinds. This module runs before anything is installed, and on old Pythons, so it cannot
use `comun.inputs.text_reader`.
"""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from typing import NamedTuple

# A line with its continuation lines. A comment ends at its line's end, also after a backslash.
_ENTRY = re.compile(r"[ \t]*#.*\n|(?:.*\\\n)*.*\n")
_COMMENT = re.compile(r"(?:^|\s)#.*")
_HASH = re.compile(r"--hash[= ]\s*\S+")
_EXTRAS = re.compile(r"^([\w.-]+)\[.*?\]")
_OPTION_THAT_INSTALLS = re.compile(r"-[erc]|--(?:editable|requirement|constraint)\b")
_INCLUDED_FILE = re.compile(r"^(-[rc]\s*|--(?:requirement|constraint)[= ]\s*)(?![a-z]+://)(\S+)")


class SplitRequirements(NamedTuple):
    """The texts of three requirements files. The first two keep the original's line numbers, for pip's errors."""

    locked: str
    unverified: str
    constraints: str  # the locked versions, without the hashes, which would make pip ask for one on every line
    added_entries: list[str]  # the requirements of `unverified`, without its options


def split_requirements(path: Path) -> SplitRequirements:
    """Split a requirements file. An option such as `--index-url` goes to both parts. Raises OSError."""
    locked = []
    unverified = []
    constraints = []
    added_entries = []
    for lines in _ENTRY.findall(_decode(path.read_bytes()) + "\n"):
        entry = _COMMENT.sub("", lines.replace("\\\n", " ")).strip()
        blank_lines = "\n" * lines.count("\n")
        if _HASH.search(entry) or entry == "--require-hashes":
            locked.append(entry + blank_lines)
            unverified.append(blank_lines)
            if not entry.startswith("-"):
                constraints.append(_EXTRAS.sub(r"\1", _HASH.sub("", entry)).strip() + "\n")
        elif not entry or _is_shared_option(entry):
            locked.append(entry + blank_lines)
            unverified.append(entry + blank_lines)
        else:
            locked.append(blank_lines)
            unverified.append(_anchor_included_file(entry, path.parent) + blank_lines)
            added_entries.append(entry)
    return SplitRequirements("".join(locked), "".join(unverified), "".join(constraints), added_entries)


def has_added_entries(path: Path) -> bool:
    """Return whether a requirements file exists, and has a requirement without a hash."""
    return path.is_file() and bool(split_requirements(path).added_entries)


def _is_shared_option(entry: str) -> bool:
    return entry.startswith("-") and not _OPTION_THAT_INSTALLS.match(entry)


def _anchor_included_file(entry: str, folder: Path) -> str:
    """Make the path of `-r more.txt` absolute, since the parts are written to another folder."""
    return _INCLUDED_FILE.sub(lambda option: f'{option[1]}"{(folder / option[2]).as_posix()}"', entry)


def _decode(content: bytes) -> str:
    """Return the text with LF. In PowerShell 5, `pip freeze >` writes UTF-16, and `echo >>` appends it to any file."""
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = content.decode("utf-16", "replace")
    else:
        text = content.replace(b"\0", b"").decode("utf-8-sig", "replace")
    return "\n".join(text.splitlines())
