"""Run a load, show its progress and append each record to the run folder as it arrives."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console

from comun import files
from comun.clock import Clock
from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _, ngettext
from experimento.interrupt import Interrupt
from experimento.judgement.wording import duration
from experimento.progress import Bar
from experimento.runs import records
from experimento.runs.records import Outcome, Record, are_refusals
from experimento.stats.sequential import InOrder
from experimento.workload.live import Live
from experimento.workload.load import LATE, Closed, Fared, Generator, Open

Show = Callable[[list[Record], Bar], None]  # callback for each batch of new records
_MIN_DENIALS = 5  # minimum requests before a load is stopped because access is denied
_OPEN_CONCURRENCY = 100  # assumed concurrency of an open load, for that decision
STOPPING = N_("terminan las que están en curso (un segundo Ctrl-C lo corta de inmediato)")


@dataclass(frozen=True, slots=True)
class Attack:
    """The records of a finished load and the reason it ended."""

    records: list[Record]  # in order of completion
    fared: Fared
    started: int  # microseconds
    ended: int
    interrupted: bool
    decided: bool  # a sequential test ended it
    shut: bool = False  # stopped because every response denied access


def attack(
    generator: Generator,
    model: Closed | Open,
    folder: Path,
    console: Console,
    *,
    test: InOrder | None = None,
    maintenance: Sequence[tuple[float, float]] = (),
    show: Show | None = None,
    stop_file: Path | None = None,
) -> Attack:
    """Run the generator until it finishes, Ctrl-C is pressed, `test` decides, access is denied or `stop_file` exists.

    Denials (401 or 403) tend to arrive before other responses, so access counts as denied only after at least as many
    requests as there are concurrent users.
    """
    clock, completed, decided, shut = Clock(), list[Record](), False, False
    codes = set[int]()
    users = model.threads if isinstance(model, Closed) else _OPEN_CONCURRENCY
    started = clock.now()
    live = Live(started)
    with (
        files.open_text(folder / records.RECORDS, "x") as file,
        Interrupt() as interrupt,
        Bar(console, _("Carga"), model.planned) as bar,
    ):

        def counts(record: Record) -> bool:
            at = record.intended - generator.first  # must select exactly the requests that the verdict counts
            return not any(round(start * 1e6) <= at < round(end * 1e6) for start, end in maintenance)

        def collect(new: list[Record]) -> None:
            nonlocal decided, shut
            records.write(file, new)
            file.flush()
            completed.extend(new)
            live.add(new, clock.now())
            if show is not None:
                show(new, bar)
            if test is not None and not decided:
                ended = ((record.intended, record.outcome is Outcome.ACCEPTED) for record in new if counts(record))
                decided = test.update(ended, generator.ended_before()) is not None
            codes.update(record.code for record in new if record.code is not None)
            shut = len(completed) >= max(_MIN_DENIALS, users) and are_refusals(codes)
            if interrupt.asked or decided or shut or (stop_file is not None and stop_file.exists()):
                generator.stop()
            bar.update(live.made, _(STOPPING) if interrupt.asked else live.text())

        fared = generator.run(collect)
    return Attack(completed, fared, started, clock.now(), interrupt.asked, decided, shut)


def warnings(fared: Fared, model: Closed | Open) -> list[str]:
    """Return warnings about how the load was generated that affect the reading of the verdict."""
    messages = []
    if isinstance(model, Closed) and model.lockstep:
        messages.append(
            ngettext(
                "--lockstep: los hilos piden a la vez, así que la muestra vale lo que {n} ráfaga y no lo que {all} "
                "peticiones repartidas; lo que falla antes o después de ella no se ve",
                "--lockstep: los hilos piden en ráfagas, así que la muestra vale lo que {n} ráfagas y no lo que {all} "
                "peticiones repartidas; lo que falla entre dos ráfagas no se ve",
                model.requests,
                n=count(model.requests),
                all=count(model.planned),
            )
        )
    if fared.busy:
        messages.append(
            _(
                "el generador usó el {share} de un núcleo: pudo ser él, y no el servicio, el límite",
                share=percent(fared.cpu, 0),
            )
        )
    if fared.tardy:
        messages.append(
            ngettext(
                "{n} petición salió más de {late} tarde ({worst}): el generador no llevó el ritmo pedido",
                "{n} peticiones salieron más de {late} tarde (hasta {worst}): el generador no llevó el ritmo pedido",
                fared.late,
                n=count(fared.late),
                late=duration(LATE),
                worst=duration(fared.worst),
            )
        )
    if fared.unjudged:
        messages.append(
            ngettext(
                "{n} petición no dice nada del servicio ({why}): no cuenta como servida ni puede refutar un requisito",
                "{n} peticiones no dicen nada del servicio ({why}): no cuentan como servidas ni pueden refutar un "
                "requisito",
                fared.unjudged,
                n=count(fared.unjudged),
                why=fared.unjudged_reason,
            )
        )
    if fared.proxy:
        messages.append(
            _("las peticiones pasaron por el proxy {proxy}, que también se mide (NO_PROXY lo evita)", proxy=fared.proxy)
        )
    if fared.stepped:
        messages.append(
            _("el reloj de esta máquina se cambió durante la carga: los tiempos de los saltos no se juzgan")
        )
    if fared.unsent:
        messages.append(
            ngettext(
                "{n} petición esperaba aún una conexión cuando se detuvo la carga y no se hizo: era la que más "
                "tardaba, y falta en las cifras",
                "{n} peticiones esperaban aún una conexión cuando se detuvo la carga y no se hicieron: eran las que "
                "más tardaban, y faltan en las cifras",
                fared.unsent,
                n=count(fared.unsent),
            )
        )
    return messages
