"""The work of `maintenance`: read and change the windows in the suite's store."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from difflib import get_close_matches

import click
import redis

from comun import store
from comun.config import durations
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import quantities
from comun.store import maintenance
from comun.text import clean
from experimento.exits import Exit
from experimento.output.terminal import echo
from experimento.supervision import running
from observatorio.watch import targets_file
from observatorio.watch.alerts.wording import format_local_time


def list_windows() -> Exit:
    with _connect(()) as (client, now):
        return _show_windows(client, now)


def start_windows(names: tuple[str, ...], duration: float) -> Exit:
    with _connect(names) as (client, now):
        maintenance.start(client, names or [maintenance.ALL], now, duration)
        return _show_windows(client, now)


def stop_windows(names: tuple[str, ...]) -> Exit:
    with _connect(names) as (client, now):
        open_names = sorted(name for name, period in maintenance.read_started(client).items() if now < period.end)
        if names and maintenance.ALL in open_names:
            raise click.UsageError(_("El mantenimiento es de todos los destinos: se termina con «stop», sin nombres."))
        maintenance.stop(client, names, now)
        for name in open_names:
            if name in names or not names:
                echo(_("{name}: mantenimiento terminado", name=_name_subject(name)))
        for name in sorted(set(names).difference(open_names)):
            echo(_("{name}: no tiene ningún mantenimiento iniciado con «start»", name=_name_subject(name)))
        return _show_windows(client, now)


@contextmanager
def _connect(names: Sequence[str]) -> Iterator[tuple[redis.Redis, float]]:
    """Check the names, and yield a client of the suite's store with the store's time."""
    settings = Settings.load()
    suite = running.find(settings)
    with running.explain_store_errors(suite, settings), store.translate_errors():
        client = store.connect(suite.store)
        seconds, microseconds = client.time()
        started = maintenance.read_started(client)  # such a target may have left the file since
        _check_names(
            [name for name in names if name not in started],
            replace(settings, targets=suite.receptor.get("TARGETS", settings.targets)),
        )
        yield client, seconds + microseconds / 1e6


def _check_names(names: Sequence[str], settings: Settings) -> None:
    known = list(targets_file.read_names(settings).values())
    if names and not known:
        raise ConfigurationError(_("no se conocen los nombres de los destinos: defina TARGETS con su archivo"))
    for name in names:
        if name not in known:
            message = _("no hay ningún destino llamado «{name}»", name=clean(name, 64))
            if quantities.has_unit(name) and durations.seconds_of(name):
                raise click.UsageError(message + _("; la duración va tras --for"))
            near = [other for other in known if other.casefold() == name.casefold()]
            near = near or get_close_matches(name, known, n=1)
            raise click.UsageError(message + (_("; ¿será «{near}»?", near=near[0]) if near else ""))


def _show_windows(client: redis.Redis, now: float) -> Exit:
    ends = {name: period.end for name, period in maintenance.read_started(client).items() if now < period.end}
    for name, end in sorted(ends.items()):
        echo(_("{name}: en mantenimiento hasta {time}", name=_name_subject(name), time=format_local_time(end)))
    if not ends:
        echo(_("No hay ningún mantenimiento en curso, aparte de los que programe el archivo de destinos."))
    return Exit.MET


def _name_subject(name: str) -> str:
    return _("Todos los destinos") if name == maintenance.ALL else clean(name, 64)
