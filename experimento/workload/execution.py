"""The attack: put the load on, show how it goes, and keep every record in the run's folder as it comes in."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console

from comun import files
from comun.clock import Clock
from comun.i18n.figures import count, percent
from comun.i18n.language import _, ngettext
from experimento.interrupt import Interrupt
from experimento.judgement.wording import duration
from experimento.progress import Bar
from experimento.runs import records
from experimento.runs.records import Outcome, Record, are_refusals
from experimento.stats.sequential import InOrder
from experimento.workload.live import Live
from experimento.workload.load import LATE, Closed, Fared, Generator, Open

Show = Callable[[list[Record], Bar], None]  # is told of new records as they come in
_KNOCKS = 5  # requests, or one of each user, after which a door that opened for none of them is taken to be shut
_UNDER_WAY = 100  # requests of an open load that may be before the first is answered, for all that is known
STOPPING = _("terminan las que están en curso (un segundo Ctrl-C lo corta de inmediato)")


@dataclass(frozen=True, slots=True)
class Attack:
    records: list[Record]  # in the order in which they ended
    fared: Fared
    started: int  # microseconds
    ended: int
    interrupted: bool
    decided: bool  # a sequential test ended it
    shut: bool = False  # it was ended as nobody seemed to be let in


def attack(
    generator: Generator,
    model: Closed | Open,
    folder: Path,
    console: Console,
    *,
    test: InOrder | None = None,
    maintenance: Sequence[tuple[float, float]] = (),
    show: Show | None = None,
) -> Attack:
    """Run the generator to its end, to the first Ctrl-C, to the decision of `test`, or until nobody is let in.

    What is refused answers soonest: a door is shut if it opened for none of as many requests as there are `users`.
    """
    clock, made, decided, shut = Clock(), list[Record](), False, False
    codes = set[int]()
    users = model.threads if isinstance(model, Closed) else _UNDER_WAY
    started = clock.now()
    live = Live(started)
    with (
        files.open_text(folder / records.RECORDS, "x") as file,
        Interrupt() as interrupt,
        Bar(console, _("Carga"), model.planned) as bar,
    ):

        def counts(record: Record) -> bool:
            at = record.intended - generator.first  # the same requests as when the run is judged, to the last one
            return not any(round(start * 1e6) <= at < round(end * 1e6) for start, end in maintenance)

        def collect(new: list[Record]) -> None:
            nonlocal decided, shut
            records.write(file, new)
            file.flush()
            made.extend(new)
            live.add(new, clock.now())
            if show is not None:
                show(new, bar)
            if test is not None and not decided:
                ended = ((record.intended, record.outcome is Outcome.ACCEPTED) for record in new if counts(record))
                decided = test.update(ended, generator.ended_before()) is not None
            codes.update(record.code for record in new if record.code is not None)
            shut = len(made) >= max(_KNOCKS, users) and are_refusals(codes)
            if interrupt.asked or decided or shut:
                generator.stop()
            bar.update(live.made, STOPPING if interrupt.asked else live.text())

        fared = generator.run(collect)
    return Attack(made, fared, started, clock.now(), interrupt.asked, decided, shut)


def warnings(fared: Fared, model: Closed | Open) -> list[str]:
    """Say in sentences what a reader of the verdict has to know about how the load was put on."""
    found = []
    if isinstance(model, Closed) and model.lockstep:
        found.append(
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
        found.append(
            _(
                "el generador usó el {share} de un núcleo: pudo ser él, y no el servicio, el límite",
                share=percent(fared.cpu, 0),
            )
        )
    if fared.tardy:
        found.append(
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
        found.append(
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
        found.append(
            _("las peticiones pasaron por el proxy {proxy}, que también se mide (NO_PROXY lo evita)", proxy=fared.proxy)
        )
    if fared.stepped:
        found.append(_("el reloj de esta máquina se cambió durante la carga: los tiempos de los saltos no se juzgan"))
    if fared.unsent:
        found.append(
            ngettext(
                "{n} petición esperaba aún una conexión cuando se detuvo la carga y no se hizo: era la que más "
                "tardaba, y falta en las cifras",
                "{n} peticiones esperaban aún una conexión cuando se detuvo la carga y no se hicieron: eran las que "
                "más tardaban, y faltan en las cifras",
                fared.unsent,
                n=count(fared.unsent),
            )
        )
    return found
