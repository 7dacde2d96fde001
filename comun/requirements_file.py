"""Split `requirements.txt` into the suite's own packages, which come from the lock, and what a user has added.

This module runs before anything is installed, and on old Pythons, so it cannot use `comun.inputs.text_reader`.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from comun.installation import DISTRIBUTION

# A line with its continuation lines. A comment ends at its line's end, also after a backslash.
_ENTRY = re.compile(r"[ \t]*#.*\n|(?:.*\\\n)*.*\n")
_COMMENT = re.compile(r"(?:^|\s)#.*")
_HASH = re.compile(r"--hash[= ]\s*\S+")
_EXTRAS = re.compile(r"^([\w.-]+)\[.*?\]")
_PACKAGE = re.compile(r"(?P<name>\w[\w.-]*)\s*(?P<extras>\[.*?\])?\s*(?:[=<>!~;@(]|$)")
_PIN = re.compile(r"[\w.-]+\s*(?:\[.*?\])?\s*==\s*(?P<version>[^\s;]+)")
_EGG = re.compile(r"#egg=(?P<name>[\w.-]+)")
# The forms that `pip freeze` writes: `name==1.0`, `name @ URL` and `-e PATH`.
_FROZEN = re.compile(r"(?P<name>[\w.-]+)===?[^\s;]+$|[\w.-]+ @ |-e ")
_CHECKOUT_PACKAGES = frozenset({DISTRIBUTION, "celery-accounting"})  # they run from the checkout
_OPTION_THAT_INSTALLS = re.compile(r"-[erc]|--(?:editable|requirement|constraint)\b")
_INCLUDED_FILE = re.compile(r"^(-[rc]\s*|--(?:requirement|constraint)[= ]\s*)(?![a-z]+://)(\S+)")


class SplitRequirements(NamedTuple):
    """What to install. The texts are those of requirements files."""

    locked: str  # the lock, and the user's own lines that have hashes
    constraints: str  # the locked versions, without the hashes, which would make pip ask for one on every line
    options: str  # such as `--index-url`, which applies to the added entries too
    added_entries: list[str]  # the user's requirements that have no hash
    is_overridden: bool  # the file asks for a package of the lock, and not for its locked version


def split_requirements(path: Path, lock: Path) -> SplitRequirements:
    """Split a requirements file. For a package of the lock, the lock's version replaces the file's. Raises OSError."""
    lock_entries = list(_read_entries(lock))
    locked = [entry for entry in lock_entries if _HASH.search(entry)]
    shipped_entries = set(map(_drop_hashes, locked))
    locked_pins = set(map(_parse_pin, locked)) - {None}
    own_packages = _CHECKOUT_PACKAGES.union(map(_parse_name, locked))
    # The suite needs colorama only on Windows. Elsewhere, it is listed because the user's code may need it.
    windows_packages = {_parse_name(entry) for entry in locked if "; sys_platform == 'win32'" in entry}
    options = [entry for entry in lock_entries if _is_shared_option(entry)]
    added_entries = []
    is_overridden = False
    for entry in _read_entries(path):
        if _drop_hashes(entry) in shipped_entries:
            continue
        name = _parse_name(entry)
        if _is_shared_option(entry):
            options.append(entry)
        elif name not in own_packages and _HASH.search(entry):
            locked.append(entry)
        elif name not in own_packages:
            added_entries.append(_anchor_included_file(entry, path.parent))
        elif name not in _CHECKOUT_PACKAGES:
            if _parse_pin(entry) not in locked_pins:
                is_overridden = True
            extras = _parse_extras(entry)  # `celery[sqs]` asks for more than the lock has
            if extras or name in windows_packages:
                added_entries.append(name + extras)
    options = list(dict.fromkeys(options))
    constraints = [_EXTRAS.sub(r"\1", _drop_hashes(entry)) for entry in locked]
    return SplitRequirements(
        _join([*options, *locked]), _join(constraints), _join(options), added_entries, is_overridden
    )


def is_frozen(entry: str) -> bool:
    """Return whether `pip freeze` may have written an entry. Such a one may suit only the machine where that ran."""
    return bool(_FROZEN.match(entry))


def drop_version(entry: str) -> str | None:
    """Return the name of `name==1.0`; None for any other entry. A local package's name may be a stranger's in PyPI."""
    frozen = _FROZEN.match(entry)
    return frozen["name"] if frozen else None


def _read_entries(path: Path) -> Iterator[str]:
    for lines in _ENTRY.findall(_decode(path.read_bytes()) + "\n"):
        entry = _COMMENT.sub("", lines.replace("\\\n", " ")).strip()
        if entry:
            yield entry


def _parse_name(entry: str) -> str:
    """Return an entry's package, normalized as in PEP 503; "" for an option or a path."""
    package = _PACKAGE.match(_drop_hashes(entry)) or _EGG.search(entry)
    return re.sub(r"[-_.]+", "-", package["name"]).lower() if package else ""


def _parse_pin(entry: str) -> tuple[str, str] | None:
    """Return the package and the version of `name==1.0`; None for an entry that pins no version."""
    pin = _PIN.match(entry)
    return (_parse_name(entry), pin["version"]) if pin else None


def _drop_hashes(entry: str) -> str:
    return _HASH.sub("", entry).strip()


def _parse_extras(entry: str) -> str:
    package = _PACKAGE.match(entry)
    return package["extras"] or "" if package else ""


def _join(entries: list[str]) -> str:
    return "".join(f"{entry}\n" for entry in entries)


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
