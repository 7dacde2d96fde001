"""Validate each edit of the targets file, and keep the accepted version for the suite's processes (decision 0036)."""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import redis

from comun import files, store
from comun.config import discovery, receptor_model
from comun.config.receptor_model import Component
from comun.config.settings import Settings
from comun.config.targets import NO_TARGETS, Targets
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.figures import count, list_names
from comun.i18n.language import _, current, ngettext
from comun.inputs import toml_reader, variables
from comun.reasons import describe_error
from comun.store import monitoring
from comun.store.retry import Loop
from experimento.supervision import target_checks, target_status
from observatorio.watch import targets_file

TICK = 0.5  # seconds between polls; a file is read once it has not changed for that long
RETRY = 30.0  # seconds after which a refused file is validated again: a module or a secret's file may have appeared
LOSS_DELAY = 10.0  # seconds for which a file that may be cut short must stay unchanged: its editor may still be saving


class _HeldEdit(NamedTuple):
    """A valid version that is not believed yet."""

    text: str
    targets: Targets
    since: float  # monotonic seconds


class TargetsKeeper:
    """Follows the file from a thread, and reports edits and unavailable targets in the terminal."""

    def __init__(
        self,
        settings: Settings,
        *,
        functions: bool = True,
        clock: Callable[[], float] = time.monotonic,
        fallback_dir: Path | None = None,
    ) -> None:
        """Validate the file, with `functions` also its Python functions. Raises ConfigurationError.

        After a crash of the whole suite, an invalid file gives way to the version that was in force. With
        `fallback_dir`, which keeps that version, it also does after a graceful stop.
        """
        self._settings = settings
        self._functions = functions
        self._clock = clock
        self._path = Path(settings.targets)
        self._accepted = targets_file.locate_accepted(settings)
        self._fallback = fallback_dir / f"last-valid-{self._accepted.name}" if fallback_dir else None
        self._seen = self._examined = files.read_signature(self._path)
        self._examined_at = self._clock()
        self.store_url = ""  # set before `start`: the embedded broker has no address yet
        self._errors: dict[str, str] = {}  # by language
        self._held: _HeldEdit | None = None
        self._say: Callable[[str], object] = bool
        self._loop: Loop | None = None
        self._notices = target_status.TargetNotices()
        try:
            self._text, self.targets = self._validate(self._path)
        except ConfigurationError as exc:
            if (leftover := self._read_leftover()) is None:
                raise
            self._text, self.targets = leftover
            self._errors = self._translate(exc)

    @property
    def summary(self) -> str:
        """The targets' state in one line."""
        return self._notices.summary

    def get_errors(self) -> str:
        """Return why the file is not in force, or ""."""
        return self._errors.get(current(), "")

    def list_variables(self) -> list[str]:
        """Return the names of the variables that the version in force mentions."""
        return [reference[1] for reference in variables.REFERENCE.finditer(self._text) if reference[1]]

    def start(self, say: Callable[[str], object]) -> None:
        """Publish the version in force, before any process starts, and follow the file."""
        self._say = say
        client = store.connect(self.store_url)
        for notice in _describe_url_options(NO_TARGETS, self.targets):
            say(notice)
        self._save_fallback()
        try:
            self._remove_copies()
            files.replace(self._accepted, self._text)
        except OSError as exc:  # the processes then read the file itself, once
            say(_("Los cambios del archivo de destinos no se aplicarán: {why}", why=describe_error(exc)))
            return
        if self._errors:
            say(monitoring.describe_refusal(self.get_errors()))
        self._loop = Loop("targets", lambda: self.poll(client), lambda: TICK).start()

    def stop(self) -> None:
        """Remove the copy, which may spell out secrets. Only a crash leaves it behind."""
        if self._loop:
            self._loop.stop()
        with suppress(OSError):
            self._remove_copies()

    def poll(self, client: redis.Redis) -> None:
        previous = self._seen
        self._seen = files.read_signature(self._path)
        had_errors = bool(self._errors)
        if self._seen == previous and self._is_due():
            self._examine()
        with suppress(StoreUnavailable, redis.ResponseError):
            if self._errors:
                monitoring.publish_refusal(client, self._errors)
            elif had_errors:
                monitoring.withdraw_refusal(client)
        for notice in self._notices.poll(client):
            self._say(notice)

    def _is_due(self) -> bool:
        if self._seen != self._examined:
            return True
        if self._held:
            return self._clock() - self._held.since >= LOSS_DELAY
        return bool(self._errors) and self._clock() - self._examined_at >= RETRY

    def _examine(self) -> None:
        held = self._held if self._seen == self._examined else None
        self._held = None
        self._examined = self._seen
        self._examined_at = self._clock()
        try:
            text, targets = (held.text, held.targets) if held else self._validate(self._path)
            if files.read_signature(self._path) != self._examined:
                return  # it is being written again
            if not held and _may_be_cut_short(self.targets, targets, is_shorter=len(text) < len(self._text)):
                self._held = _HeldEdit(text, targets, self._examined_at)
                notice = _(
                    "El archivo de destinos ha perdido una parte; se aplicará si no cambia en {seconds:.0f} s.",
                    seconds=LOSS_DELAY,
                )
                self._say(notice)
                return
            if targets.version != self.targets.version:
                files.replace(self._accepted, text)
        except (ConfigurationError, OSError) as exc:
            errors = self._translate(exc)
            if errors != self._errors:
                self._say(monitoring.describe_refusal(errors[current()]))
            self._errors = errors
            return
        if self._errors or targets.version != self.targets.version:
            self._say(_describe_edit(self.targets, targets))
        for notice in _describe_url_options(self.targets, targets):
            self._say(notice)
        self._text = text
        self.targets = targets
        self._errors = {}
        self._save_fallback()

    def _save_fallback(self) -> None:
        if self._fallback is None:
            return
        try:
            self._fallback.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            files.check_directory(self._fallback.parent)
            files.replace(self._fallback, self._text)
        except (OSError, ConfigurationError) as exc:
            why = describe_error(exc) if isinstance(exc, OSError) else str(exc)
            self._say(_("No se puede guardar la última versión válida de los destinos: {why}", why=why))

    def _validate(self, path: Path) -> tuple[str, Targets]:
        text = toml_reader.read(path)
        return text, target_checks.load_checked(
            self._settings, functions=self._functions, text=text, is_accepted=path != self._path
        )

    def _translate(self, error: ConfigurationError | OSError) -> dict[str, str]:
        return target_checks.translate_error(error, lambda: self._validate(self._path))

    def _read_leftover(self) -> tuple[str, Targets] | None:
        with suppress(OSError, ConfigurationError):
            files.check_directory(self._settings.var_dir)
            if not discovery.supervisor_is_running(self._settings.var_dir):
                return self._validate(self._accepted)
        if self._fallback:
            with suppress(OSError, ConfigurationError):
                files.check_directory(self._fallback.parent)
                return self._validate(self._fallback)
        return None

    def _remove_copies(self) -> None:
        for path in self._accepted.parent.glob(targets_file.ACCEPTED.format("[0-9a-f]" * 8)):
            path.unlink()


def _may_be_cut_short(before: Targets, after: Targets, *, is_shorter: bool) -> bool:
    """Return whether an edit may be half of a save: it lacks a target, a window, or keys of its last table."""
    if any(after.named(target.name) is None for target in before):
        return True
    *_others, last = after
    return is_shorter and (before.named(last.name) not in (None, last) or before.windows != after.windows)


def _describe_url_options(before: Targets, after: Targets) -> Iterator[str]:
    """Yield whether `expect=` and `timeout=` are sent, for the targets in which they are new or treated differently."""
    known = set(_list_url_options(before))
    changes = [item for item in _list_url_options(after) if item not in known]
    if names := [name for name, is_sent in changes if not is_sent]:
        yield _(
            "{names}: expect= y timeout= son opciones de la consulta y no se envían al servicio. Con la clave status, "
            "la url se envía entera.",
            names=list_names(names, len(names)),
        )
    if names := [name for name, is_sent in changes if is_sent]:
        yield _(
            "{names}: la url se envía entera, también su expect= o timeout=. Si el servicio no los admite, use en su "
            "lugar las claves status y timeout.",
            names=list_names(names, len(names)),
        )


def _list_url_options(targets: Targets) -> list[tuple[str, bool]]:
    """Return the name of each target whose URL has `expect=` or `timeout=`, and whether they are sent."""
    return [
        (target.name, probe.target == probe.text)
        for target in targets
        if isinstance(probe := target.probe, Component) and receptor_model.read_probe_options(probe)
    ]


def _describe_edit(before: Targets, after: Targets) -> str:
    groups = {
        _("Nuevos"): [target.name for target in after if before.named(target.name) is None],
        _("Cambiados"): [target.name for target in after if before.named(target.name) not in (None, target)],
        _("Retirados"): [target.name for target in before if after.named(target.name) is None],
    }
    applied = ngettext(
        "Archivo de destinos aplicado: {n} destino.",
        "Archivo de destinos aplicado: {n} destinos.",
        len(after),
        n=count(len(after)),
    )
    changes = (f"{label}: {list_names(names, len(names))}." for label, names in groups.items() if names)
    return " ".join([applied, *changes])
