"""Repair the embedded broker's append-only files, which a power cut can leave truncated or ending in zeros.

Redis 6.2 has one file. Later servers have a folder with a base snapshot, incremental files of commands, and a manifest
that lists them (https://valkey.io/topics/persistence/).

The server's own checkers say how much of each file is whole. They get one file at a time, and never `--fix`: given a
manifest, Valkey 9.1's takes its own sound snapshot for damaged commands, and offers to empty it.

deploy/kubernetes/repair-broker.sh does the same in the broker's container, which has no Python.
"""

import itertools
import re
import shutil
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from comun import files
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.reasons import describe_error
from experimento.output.terminal import shorten_path
from experimento.supervision.broker import DATA, Broker, read_version

SINGLE_FILE = "appendonly.aof"
FOLDER = "appendonlydir"
MANIFEST = "appendonly.aof.manifest"
KEPT = "damaged"  # with a number, the folder that keeps the damaged files of one repair
# By itself, the server would cut off a truncated command and keep no copy.
STRICT_LOADING = ("--aof-load-truncated", "no")
CHECK_TIMEOUT = 300.0  # seconds for one file
_FIRST_VERSION_WITH_FOLDER = (7, 0)
_HEADER_SIZE = 9
_SNAPSHOT_HEADER = re.compile(rb"[A-Z]{5,6}\d{3,4}")  # as REDIS0010 or VALKEY080
_COMMAND_STARTS = (b"*", b"#TS:")
_COMMAND_END = b"\r\n"
_PART_NAME = re.compile(r"appendonly\.aof(?:\.(?P<number>\d+)\.(?:base\.(?:rdb|aof)|(?P<incremental>incr)\.aof))?")
_MANIFEST_LINE = re.compile(r"file (?P<name>[\w.]+) seq \d+ type (?P<type>\w)(?: \w+ \w+)*\n", re.ASCII)
_HISTORY = "h"  # a manifest's type for a file that a compaction has replaced
_UNKNOWN_FORMAT = re.compile(r"Wrong signature|Can't handle RDB format|(?:Future|Foreign) RDB version")


class RepairRefused(OSError):
    """Raised when the broker must not start on its files as they are. The text gives the cause and the cure."""


class _NoVerdict(OSError):
    """Raised when a checker says neither that a file is whole nor where its damage begins."""


@dataclass(frozen=True, slots=True, order=True)
class _Part:
    """A file that the server loads. Parts sort in the order of loading."""

    is_incremental: bool
    number: int
    path: Path

    @property
    def is_snapshot(self) -> bool:
        return self.path.suffix == ".rdb"

    @property
    def size(self) -> int:
        return self.path.stat().st_size


@dataclass(frozen=True, slots=True)
class _Layout:
    """The files that hold the broker's data."""

    parts: list[_Part]  # in the order of loading
    manifest: Path | None = None  # None for the single file
    missing: list[_Part] = field(default_factory=list)  # the parts that do not exist
    has_bad_manifest: bool = False


def repair_files(broker: Broker, after_failure: bool) -> str:
    """Cut the damaged files back to what is whole, and return a message that says so; "" if none is damaged.

    Before an ordinary start this reads only the manifest and the end of each file. The server itself finds any other
    damage and exits, and then `after_failure` has every file checked. The server must not be running.

    Raises RepairRefused, having lost nothing, if the disk is full or the files are in another server's format.
    """
    data = broker.configuration.with_name(DATA)
    try:
        layouts = [_read_single_file(data), _read_folder(data)]
        if not after_failure and not any(map(_looks_damaged, layouts)):
            return ""
    except OSError:  # such as a lack of permission, which is no damage; the server reports it
        return ""

    layout = _choose_layout(broker.binary, *layouts)
    try:
        return _repair_layout(broker.binary, layout, data)
    except RepairRefused:
        raise
    except OSError as exc:
        # Without a whole manifest, the server could start empty and overwrite the files.
        if isinstance(exc, _NoVerdict) and not layout.has_bad_manifest:
            return ""
        message = _(
            "sus archivos están dañados, y no se pueden reparar ({why}). No se ha borrado nada: corríjalo, y la "
            "reparación se repetirá en el próximo arranque",
            why=describe_error(exc),
        )
        raise RepairRefused(message) from exc


def _repair_layout(binary: Path, layout: _Layout, data: Path) -> str:
    whole_sizes = {part: _measure_whole_size(binary, part) for part in layout.parts if part not in layout.missing}
    usable = _list_usable(layout, whole_sizes)
    to_cut = [part for part in usable if whole_sizes[part] < part.size]
    to_remove = [part for part in whole_sizes if part not in usable]
    needs_manifest = layout.has_bad_manifest or usable != layout.parts
    if not (to_cut or needs_manifest):
        return ""

    changes = [_("falta {name}", name=part.path.name) for part in layout.missing]
    changes += [_describe_cut(part, whole_sizes[part]) for part in to_cut]
    changes += [_describe_cut(part, 0) for part in to_remove]
    if layout.has_bad_manifest:
        changes.append(_("se rehace {name}", name=MANIFEST))
    originals = [part.path for part in to_cut + to_remove]
    if needs_manifest and layout.manifest and layout.manifest.exists():
        originals.append(layout.manifest)
    kept = _keep_copies(originals, data) if originals else None

    # Work backwards, so that the first damage goes last. After a crash, the next repair still finds it.
    for part in reversed(to_remove):
        part.path.unlink()
    if needs_manifest and layout.manifest:
        _write_manifest(layout.manifest, usable)
    for part in to_cut:
        _truncate(part.path, whole_sizes[part])
    return _describe_repair(changes, kept)


def _list_usable(layout: _Layout, whole_sizes: dict[_Part, int]) -> list[_Part]:
    """Return the parts up to the first loss of data, which together are a state that the server really had.

    Commands from after a gap would make another. The outbox's clock would restart from zero, for example, and the
    checks that wait for it would never be due.
    """
    usable = []
    for part in layout.parts:
        is_lost = part in layout.missing or (part.is_snapshot and not whole_sizes[part])
        if is_lost and _is_first_snapshot(part, layout.parts):
            continue
        if is_lost:
            break
        usable.append(part)
        if not part.is_snapshot and whole_sizes[part] < part.size:
            break
    return usable


def _is_first_snapshot(part: _Part, parts: list[_Part]) -> bool:
    """Return whether this is the empty snapshot of a server's first start. Its first commands then follow it."""
    return part.is_snapshot and any(other.is_incremental and other.number == 1 for other in parts)


# ---- which files there are -------------------------------------------------------------------------------------------


def _read_single_file(data: Path) -> _Layout:
    path = data / SINGLE_FILE
    return _Layout([_parse_part(path)] if path.exists() else [])


def _read_folder(data: Path) -> _Layout:
    """Return the parts that the manifest lists or, if it is damaged, those that the folder has. Raises OSError."""
    manifest = data / FOLDER / MANIFEST
    if not manifest.parent.exists():
        return _Layout([], manifest)
    present = sorted(_parse_part(path) for path in manifest.parent.iterdir() if _PART_NAME.fullmatch(path.name))
    names = _read_manifest(manifest)
    if names is None:
        parts = _infer_parts(present)
        missing = [part for part in parts if part not in present]
        return _Layout(parts, manifest, missing, has_bad_manifest=bool(present) or manifest.exists())
    if not all(map(_PART_NAME.fullmatch, names)):  # a later server's, which only it can judge
        return _Layout([], manifest)

    listed = sorted(_parse_part(manifest.with_name(name)) for name in names)
    # A manifest that was cut between two lines lacks the newest files. A crash can leave one unlisted too, but empty.
    unlisted = [part for part in present if part.is_incremental and part > listed[-1] and part.size]
    missing = [part for part in listed if part not in present]
    return _Layout(listed + unlisted, manifest, missing, has_bad_manifest=bool(unlisted))


def _read_manifest(manifest: Path) -> list[str] | None:
    """Return the names of the files to load; None if the manifest is missing, empty or malformed. Raises OSError."""
    try:
        with files.open_bytes(manifest, "rb") as file:
            lines = [line.decode(errors="replace") for line in file if not line.startswith(b"#")]
    except FileNotFoundError:
        return None
    names = []
    for line in lines:
        entry = _MANIFEST_LINE.fullmatch(line)
        if entry is None:
            return None
        if entry["type"] != _HISTORY:
            names.append(entry["name"])
    return names or None


def _parse_part(path: Path) -> _Part:
    name = _PART_NAME.fullmatch(path.name)
    assert name is not None  # noqa: S101 the callers have matched it
    return _Part(bool(name["incremental"]), int(name["number"] or 1), path)


def _infer_parts(parts: list[_Part]) -> list[_Part]:
    """Return the newest base and its incremental files. Those with lower numbers are already part of that base."""
    if not parts:
        return []
    bases = [part for part in parts if not part.is_incremental]
    if not bases:
        first = parts[0]
        return [_parse_part(first.path.with_name(f"{SINGLE_FILE}.{first.number}.base.rdb")), *parts]
    base = bases[-1]
    return [base, *(part for part in parts if part.is_incremental and part.number >= base.number)]


def _choose_layout(binary: Path, single_file: _Layout, folder: _Layout) -> _Layout:
    """Return the files that this server will load. A later server adopts Redis 6.2's file, if it has no others."""
    if read_version(str(binary)) < _FIRST_VERSION_WITH_FOLDER:
        return single_file
    if single_file.parts and folder.parts == folder.missing:
        return single_file
    return folder


# ---- how much of each is whole ---------------------------------------------------------------------------------------


def _looks_damaged(layout: _Layout) -> bool:
    return layout.has_bad_manifest or bool(layout.missing) or any(map(_has_suspect_end, layout.parts))


def _has_suspect_end(part: _Part) -> bool:
    size = part.size
    if part.is_snapshot:
        return size == 0  # the server would take it for an empty database
    if size == 0:
        return False
    with files.open_bytes(part.path, "rb") as file:
        file.seek(max(size - len(_COMMAND_END), 0))
        return file.read() != _COMMAND_END


def _measure_whole_size(binary: Path, part: _Part) -> int:
    """Return how many of a file's first bytes the server can load. Raises _NoVerdict and RepairRefused.

    A snapshot is whole or useless. Commands are whole up to the first damaged one, or the start of its MULTI.
    """
    try:
        with files.open_bytes(part.path, "rb") as file:
            header = file.read(_HEADER_SIZE)
    except OSError as exc:
        raise _NoVerdict(describe_error(exc)) from exc
    if header.startswith(_COMMAND_STARTS):
        return _check_commands(binary, part.path)
    if len(header) < _HEADER_SIZE or not _SNAPSHOT_HEADER.fullmatch(header):
        return 0
    snapshot_size = _check_snapshot(binary, part.path)
    if part.is_snapshot or not snapshot_size:
        return snapshot_size
    return max(snapshot_size, _check_commands(binary, part.path))  # Redis 6.2 appends commands to its snapshot


def _check_commands(binary: Path, path: Path) -> int:
    report = _run_checker(binary, "check-aof", path)
    if whole := re.search(r"\bok_up_to=(\d+)", report):
        return int(whole[1])
    raise _make_no_verdict(binary, path)


def _check_snapshot(binary: Path, path: Path) -> int:
    report = _run_checker(binary, "check-rdb", path)
    if _UNKNOWN_FORMAT.search(report):
        message = _(
            "{path} es de otro servidor, o de uno más nuevo que {binary}. Ponga el que lo escribió en «server», en "
            "VAR_DIR/broker.json; o, para empezar sin el historial, aparte la carpeta VAR_DIR/broker",
            path=shorten_path(path),
            binary=binary,
        )
        raise RepairRefused(message)
    if whole := re.search(r"\[offset (\d+)\] \\o/ RDB looks OK", report):
        return int(whole[1])
    if "RDB ERROR DETECTED" in report:
        return 0
    raise _make_no_verdict(binary, path)


def _run_checker(binary: Path, tool: str, path: Path) -> str:
    """Return the output of `check-aof` or `check-rdb`. Raises _NoVerdict.

    The server's binary acts as either if it is started under that name. A wrapper script would hide the name, so a
    checker beside the server comes first.
    """
    name = f"valkey-{tool}" if "valkey" in binary.name else f"redis-{tool}"
    program = shutil.which(binary.with_name(name)) or binary
    try:
        checked = subprocess.run(
            [name, path.absolute()],
            executable=program,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=CHECK_TIMEOUT,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as exc:
        raise _make_no_verdict(binary, path) from exc
    return checked.stdout.decode(errors="replace")


def _make_no_verdict(binary: Path, path: Path) -> _NoVerdict:
    return _NoVerdict(_("{binary} no consigue revisar {name}", binary=binary, name=path.name))


# ---- the changes -----------------------------------------------------------------------------------------------------


def _keep_copies(originals: list[Path], data: Path) -> Path:
    """Copy files to a new private folder, so that they survive a power cut, and return it. Raises OSError."""
    draft = data / f"{KEPT}.new"
    shutil.rmtree(draft, ignore_errors=True)  # of a repair that was interrupted before it changed anything
    try:
        draft.mkdir(mode=files.OWN_DIRECTORY)
        for original in originals:
            with files.open_bytes(original, "rb") as source, files.open_bytes(draft / original.name, "xb") as copy:
                shutil.copyfileobj(source, copy)
                files.sync_file(copy)
        files.sync_directory(draft)
        kept = draft.rename(files.find_free_name(data / KEPT))
    except OSError:
        shutil.rmtree(draft, ignore_errors=True)
        raise
    files.sync_directory(data)
    return kept


def _write_manifest(manifest: Path, parts: list[_Part]) -> None:
    """List `parts` in the manifest, with an empty incremental file if they have none. Raises OSError."""
    if not any(part.is_incremental for part in parts):
        # The server would number its own from 1, which a later repair would take for the first commands.
        numbers = itertools.count(parts[0].number + 1 if parts else 1)
        paths = (manifest.with_name(f"{SINGLE_FILE}.{number}.incr.aof") for number in numbers)
        incremental = next(path for path in paths if not path.exists())
        files.open_bytes(incremental, "xb").close()
        parts = [*parts, _parse_part(incremental)]
    lines = [f"file {part.path.name} seq {part.number} type {'i' if part.is_incremental else 'b'}\n" for part in parts]
    files.replace(manifest, "".join(lines))
    with files.open_bytes(manifest, "rb") as file:
        files.sync_file(file)
    files.sync_directory(manifest.parent)


def _truncate(path: Path, size: int) -> None:
    with files.open_bytes(path, "r+b") as file:
        file.truncate(size)
        files.sync_file(file)


def _describe_cut(part: _Part, whole_size: int) -> str:
    if not whole_size:
        return _("de {name} no sirve nada", name=part.path.name)
    values = {"name": part.path.name, "whole": count(whole_size), "size": count(part.size)}
    return _("de {name} sirven {whole} de {size} bytes", **values)


def _describe_repair(changes: list[str], kept: Path | None) -> str:
    message = _(
        "Aviso: los archivos del broker estaban dañados, y se han reparado: {changes}. Las consultas aceptadas se "
        "recuperan solas; puede faltar parte del historial, de las alertas pendientes y de sus propias tareas.",
        changes="; ".join(changes),
    )
    if kept is None:
        return message
    return _("{message} Los originales quedan en {folder}.", message=message, folder=shorten_path(kept))
