"""Compare the files that runs recorded of another system: which changed, and which cannot be compared."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.runs.models import SystemFiles
from experimento.runs.run_folder import Run

_ABSENT = "—"
_MOST_NAMED = 12


class _Version(NamedTuple):
    """What one run knows about a file."""

    digest: str | None  # None: unknown
    key_id: str = ""  # digests can be compared only under the same key; empty for a plain one
    is_listed: bool = True  # the run saw the file


def list_changed_files(runs: Sequence[Run]) -> list[str]:
    """Return the files that differ. One that any run left out, such as its output, is none of them."""
    recorded = _list_recorded(runs)
    return [name for name in _list_compared_names(recorded) if _differ(_list_versions(recorded, name))]


def list_digests(runs: Sequence[Run], name: str) -> list[str | None]:
    """Return a text for the version of a file in each run; None where it is unknown."""
    recorded = (run.plan.get("system_files") for run in runs)
    return [_read_version(files, name).digest if files else None for files in recorded]


def iter_uncompared_files(runs: Sequence[Run]) -> Iterator[str]:
    """Yield a phrase for each reason why some files were not compared."""
    recorded = _list_recorded(runs)
    names = [name for name in _list_compared_names(recorded) if not _differ(_list_versions(recorded, name))]
    oversized = {name for files in recorded for name in files.get("oversized", ())}
    keyed = {name for files in recorded for name in files.get("keyed_digests", ())}
    written = {name for files in recorded for name in files.get("written", ())}
    if with_other_keys := [name for name in names if name in keyed and _lack_common_key(recorded, name)]:
        yield _("{files}, con secretos y sin una clave común (VAR_DIR/digest.key)", files=list_some(with_other_keys))
    if too_large := [name for name in names if name in oversized]:
        yield _("{files}, por su tamaño", files=list_some(too_large))
    if written:
        yield _("{files}, que cambió durante la carga", files=list_some(sorted(written)))


def list_some(names: Sequence[str]) -> str:
    """Return the first names, and the number of the others."""
    listed = ", ".join(names[:_MOST_NAMED])
    return listed if len(names) <= _MOST_NAMED else f"{listed} {_('y {n} más', n=count(len(names) - _MOST_NAMED))}"


def _list_recorded(runs: Sequence[Run]) -> list[SystemFiles]:
    return [run.plan["system_files"] for run in runs if "system_files" in run.plan]


def _list_compared_names(recorded: Sequence[SystemFiles]) -> list[str]:
    left_out = {name for files in recorded for name in files["left_out"]}
    left_out_folders = tuple(f"{name}/" for name in left_out)
    names: set[str] = set()
    for files in recorded:
        names.update(files["digests"], files.get("keyed_digests", ()), files.get("oversized", ()))
        names.update(files.get("edited", ()))
    return sorted(name for name in names - left_out if not name.startswith(left_out_folders))


def _list_versions(recorded: Sequence[SystemFiles], name: str) -> list[_Version]:
    return [_read_version(files, name) for files in recorded]


def _read_version(files: SystemFiles, name: str) -> _Version:
    """A file that was edited during the load is another version than the one from before the edit."""
    edit_mark = "+" if name in files.get("edited", ()) else ""
    if name in files["digests"]:
        return _Version(files["digests"][name] + edit_mark)
    if name in files.get("keyed_digests", ()):
        digest = files["keyed_digests"][name]
        return _Version(digest + edit_mark if digest else None, files.get("key_id", ""))
    if name in files.get("oversized", ()):
        return _Version(None)
    if edit_mark:  # it appeared during the load
        return _Version(edit_mark)
    has_all_names = files.get("has_all_names", not files["is_cut"])
    return _Version(_ABSENT if has_all_names else None, is_listed=False)


def _differ(versions: Sequence[_Version]) -> bool:
    is_absent_in_some = any(version.digest == _ABSENT for version in versions)
    if is_absent_in_some and any(version.is_listed for version in versions):
        return True
    digests_by_key = defaultdict(set)
    for version in versions:
        if version.is_listed and version.digest:
            digests_by_key[version.key_id].add(version.digest)
    return any(len(digests) > 1 for digests in digests_by_key.values())


def _lack_common_key(recorded: Sequence[SystemFiles], name: str) -> bool:
    versions = [version for version in _list_versions(recorded, name) if version.is_listed]
    key_ids = {version.key_id if version.digest else None for version in versions}
    return len(versions) > 1 and (len(key_ids) > 1 or None in key_ids)
