"""`up --reload`: watch the source files, and ask for a restart when one is saved."""

import asyncio
import os
import time
import traceback
import warnings
from collections.abc import AsyncGenerator, Callable, Collection, Iterable
from contextlib import aclosing, suppress
from importlib.util import cache_from_source
from pathlib import Path

import redis
from watchfiles import Change, awatch

from comun.errors import StoreUnavailable
from comun.i18n.language import _
from comun.installation import ROOT
from comun.messages import Role
from comun.messaging.code_watch import build_error
from comun.store.role_errors import ErrorKind, write_error
from comun.text import clean
from experimento.output.terminal import shorten_path
from experimento.supervision import edited_defaults

_SKIPPED = {"__pycache__", "node_modules", "site-packages"}
_LOAD_SCRIPTS = {ROOT / "test_monitor.py", ROOT / "locustfile.py"}  # no role imports these
_NAMED = 3  # changed files that a message names


class Reloader:
    """Watches Python files and templates below some directories.

    Each directory is watched by itself. A recursive watch would cover virtual environments, which can exhaust the
    system's limit, and the broker's data, which change with every request.
    """

    def __init__(
        self,
        roots: Iterable[Path],
        ignored: Iterable[Path] = (),
        client: redis.Redis | None = None,
        fixed_files: Iterable[Path] = (),
    ) -> None:
        """With the store's `client`, `status` and the panel show a syntax error too.

        An edit of one of the `fixed_files` only gets a notice, since they are read once.
        """
        self._client = client
        self._defaults = edited_defaults.EditedDefaults(client)
        self._fixed_files = {path.resolve() for path in fixed_files}
        self._roots = {root.resolve() for root in roots}
        self._ignored = {path.resolve() for path in ignored}

    async def run(self, restart: Callable[[], None], say: Callable[[str], None]) -> None:
        """Call `restart` after each save, until cancelled. While a saved file does not compile, report that instead."""
        pending: set[Path] = set()
        try:
            async with aclosing(self._watch_changes()) as changes:
                async for changed in changes:
                    if fixed := changed & self._fixed_files:
                        say(edited_defaults.describe_needed_restart(_format_names(fixed)))
                    if changed == fixed:
                        continue
                    pending |= changed - fixed
                    errors = await asyncio.to_thread(self._check_syntax, pending)
                    errors = errors or await self._check_defaults(pending, say)
                    if errors:
                        say(_("No se recarga: sigue en marcha el código anterior.\n{errors}", errors=errors))
                        continue
                    for path in pending:
                        _remove_bytecode(path)
                    say(_("Cambios en {files}: se recarga.", files=_format_names(pending)))
                    pending.clear()
                    restart()
        except (OSError, RuntimeError) as exc:  # the limit of inotify watches, or a file name that is not UTF-8
            say(_("No se pueden vigilar los archivos; se sigue sin --reload: {why}", why=clean(exc)))

    async def _check_defaults(self, changed: set[Path], say: Callable[[str], None]) -> str:
        """Return why a reload cannot apply an edit of the messages or the settings; empty if it can."""
        if not changed & edited_defaults.FILES:
            return ""
        for path in changed:
            _remove_bytecode(path)
        refusal, notices = await asyncio.to_thread(self._defaults.check)
        for notice in notices:
            say(notice)
        return refusal

    def _check_syntax(self, paths: Iterable[Path]) -> str:
        """Return the files' syntax errors as Python prints them."""
        lines = []
        for path in sorted(paths):
            if exc := _find_syntax_error(path):
                lines += traceback.format_exception_only(exc)
                self._store_error(path, exc)
        return "".join(lines)

    def _store_error(self, path: Path, exc: Exception) -> None:
        """Store it for the file's role. No role is reloaded, so a shared file counts as the monitor's."""
        roles = [role for role in Role if path.is_relative_to(ROOT / role.module.partition(".")[0])]
        role = roles[-1] if roles else Role.MONITOR
        if self._client:
            with suppress(StoreUnavailable):
                write_error(self._client, build_error(role, exc, time.time(), ErrorKind.NOT_RELOADED))

    async def _watch_changes(self) -> AsyncGenerator[set[Path]]:
        """Yield each group of changed source files. Raises OSError and RuntimeError as watchfiles does."""
        known: set[Path] | None = None
        while True:
            directories = await asyncio.to_thread(self._list_directories)
            if known is not None and (moved_in := _list_sources(directories - known)):
                yield moved_in
            known = directories
            try:
                watched = directories | {path.parent for path in self._fixed_files if path.parent.is_dir()}
                watcher = awatch(*watched, watch_filter=None, recursive=False, ignore_permission_denied=True)
                async with aclosing(watcher):
                    async for events in watcher:
                        paths = {Path(path) for _change, path in events}
                        sources = {path for path in paths if path.parent in known and _is_source(path)}
                        if changed := sources | (paths & self._fixed_files):
                            yield changed
                        if any(change is Change.added and self._is_watched(Path(path)) for change, path in events):
                            break
            except FileNotFoundError:
                if all(map(os.path.isdir, watched)):  # else one was removed since it was listed
                    raise

    def _list_directories(self) -> set[Path]:
        directories = set()
        for root in self._roots:
            for folder, children, _files in os.walk(root):
                directories.add(Path(folder))
                children[:] = [name for name in children if self._is_watched(Path(folder, name))]
        return directories

    def _is_watched(self, path: Path) -> bool:
        if path.name.startswith(".") or path.name in _SKIPPED or path in self._ignored:
            return False
        try:
            return path.is_dir() and not path.is_symlink() and not (path / "pyvenv.cfg").exists()
        except OSError:
            return False


def _is_source(path: Path) -> bool:
    """Return whether a process would keep this file in memory. Editors' lock and backup files are not."""
    is_template = path.suffix == ".html" and "templates" in path.parts
    is_unused = path.name.startswith(".") or path in _LOAD_SCRIPTS
    return not is_unused and (path.suffix == ".py" or is_template)


def _list_sources(directories: Iterable[Path]) -> set[Path]:
    return {path for directory in directories for path in directory.glob("*") if _is_source(path)}


def _find_syntax_error(path: Path) -> Exception | None:
    """Return the syntax error of a Python file; None if it compiles or is gone."""
    if path.suffix != ".py":
        return None
    try:
        with warnings.catch_warnings(action="ignore"), suppress(OSError):
            compile(path.read_bytes(), str(shorten_path(path)), "exec", dont_inherit=True)
    except (SyntaxError, ValueError, RecursionError, MemoryError) as exc:
        return exc
    return None


def _remove_bytecode(path: Path) -> None:
    """Python validates bytecode by size and whole seconds, so it would miss a second save within one second."""
    with suppress(OSError):
        Path(cache_from_source(str(path))).unlink()


def _format_names(paths: Collection[Path]) -> str:
    names = [clean(shorten_path(path)) for path in sorted(paths)[:_NAMED]]
    return ", ".join(names) + (f" (+{len(paths) - _NAMED})" if len(paths) > _NAMED else "")
