"""Notices about refused writes, errors in the roles' code and failing alert channels, for the console of `up`."""

from collections.abc import Collection, Iterator, Sequence

from comun.consumers import describe_write_refusal
from comun.i18n.language import _
from comun.store.role_errors import WAITS, ErrorKind, ImportCure, describe_errors
from comun.store.service_states import ServiceReport
from experimento.supervision.probes import WorkSnapshot


class ProblemNotices:
    """Announces each problem once, for as long as it lasts."""

    def __init__(self, started: float, supervised: Collection[str]) -> None:
        """Errors from before `started` (epoch seconds) are of other code. `supervised` are names of processes."""
        self._started = started
        self._supervised = supervised
        self._errors: set[tuple[str, ErrorKind, ImportCure | None]] = set()
        self._channels: set[str] = set()
        self._write_refusal = ""

    def poll(self, work: WorkSnapshot, services: Sequence[ServiceReport] = ()) -> Iterator[str]:
        if work.write_refusal and work.write_refusal != self._write_refusal:
            yield describe_write_refusal(work.write_refusal)
        elif self._write_refusal and not work.write_refusal:
            yield _("El broker vuelve a admitir escrituras.")
        self._write_refusal = work.write_refusal

        own_errors = [error for error in work.errors if error.at >= self._started]
        errors = {(error.role, error.kind, error.import_cure): error for error in own_errors}
        if new_errors := [error for key, error in errors.items() if key not in self._errors]:
            yield "\n".join(describe_errors(new_errors, self._supervised, services))
        waiting_roles = {role for role, kind, _cure in self._errors if kind in WAITS}
        for name in sorted(waiting_roles - {error.role for error in own_errors}):
            yield _("«{name}» vuelve a avanzar.", name=name)
        self._errors = set(errors)

        # A restart may have mended a channel, so wait for an attempt of this run.
        failures = {name: failure for name, failure in work.failing_channels.items() if failure.at >= self._started}
        yield from (failure.describe() for name, failure in failures.items() if name not in self._channels)
        for name in sorted(self._channels - failures.keys()):
            yield _("El canal de alertas «{channel}» vuelve a entregar.", channel=name)
        self._channels = set(failures)
