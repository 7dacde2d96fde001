"""Run a load, show its live statistics and append each record to the run folder as it arrives."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console

from comun import files
from comun.clock import Clock
from comun.i18n.figures import count, percent
from comun.i18n.language import N_, _, ngettext
from experimento.interrupt import Interrupt
from experimento.output.progress import ProgressBar
from experimento.runs import records
from experimento.runs.records import Record, RequestOutcome, are_refusals
from experimento.stats.formatting import format_duration
from experimento.stats.sequential import OrderedTest, StopRule
from experimento.workload.client import LATE
from experimento.workload.live import LiveStats
from experimento.workload.load import ClosedModel, GeneratorStats, LoadGenerator, OpenModel

BatchCallback = Callable[[list[Record], ProgressBar], None]  # callback for each batch of new records
_MIN_DENIALS = 5  # minimum requests before a load is stopped because access is denied
_OPEN_CONCURRENCY = 100  # assumed concurrency of an open load, for that decision
STOPPING = N_("terminan las que están en curso (un segundo Ctrl-C lo corta de inmediato)")


@dataclass(frozen=True, slots=True)
class LoadResult:
    """The records of a finished load and the reason it ended."""

    records: list[Record]  # in order of completion
    fared: GeneratorStats
    started: int  # microseconds
    ended: int
    interrupted: bool
    decided: bool  # a sequential test ended it
    shut: bool = False  # stopped because every response denied access


def _describe_replay_length(model: ClosedModel | OpenModel) -> str:
    """Return how long a replay takes, to begin the progress text. The length of any other load is in its options."""
    if isinstance(model, OpenModel) and model.replay:
        return _("dura {time}", time=format_duration(model.duration * 1e6)) + " · "
    return ""


def execute_load(
    generator: LoadGenerator,
    model: ClosedModel | OpenModel,
    folder: Path,
    console: Console,
    *,
    test: OrderedTest | None = None,
    maintenance: Sequence[tuple[float, float]] = (),
    show: BatchCallback | None = None,
    stop_file: Path | None = None,
) -> LoadResult:
    """Run the generator until it finishes, Ctrl-C is pressed, `test` decides, access is denied or `stop_file` exists.

    Denials (401 or 403) tend to arrive before other responses, so access counts as denied only after at least as many
    requests as there are concurrent users.
    """
    clock = Clock()
    completed = list[Record]()
    stop_rule = StopRule(test) if test else None
    decided = False
    is_denied = False
    codes = set[int]()
    users = model.threads if isinstance(model, ClosedModel) else _OPEN_CONCURRENCY
    started = clock.now()
    live = LiveStats(started)
    length_note = _describe_replay_length(model)
    with (
        files.open_text(folder / records.RECORDS, "x") as file,
        Interrupt() as interrupt,
        ProgressBar(console, _("Carga"), model.planned) as bar,
    ):

        def is_counted(record: Record) -> bool:
            at = record.intended - generator.first  # must select exactly the requests that the verdict counts
            return not any(round(start * 1e6) <= at < round(end * 1e6) for start, end in maintenance)

        def collect(batch: list[Record]) -> None:
            nonlocal decided, is_denied
            records.write_records(file, batch)
            file.flush()
            completed.extend(batch)
            live.add(batch, clock.now())
            if show is not None:
                show(batch, bar)
            if stop_rule and not decided:
                ended = [
                    (record.intended, None if record.client_limit else record.outcome is RequestOutcome.ACCEPTED)
                    for record in batch
                    if is_counted(record)
                ]
                decided = stop_rule.is_decided(ended, generator.ended_before())
            codes.update(record.code for record in batch if record.code is not None)
            is_denied = len(completed) >= max(_MIN_DENIALS, users) and are_refusals(codes)
            if interrupt.asked or decided or is_denied or (stop_file is not None and stop_file.exists()):
                generator.stop()
            bar.update(live.made, _(STOPPING) if interrupt.asked else length_note + live.text())

        health = generator.run(collect)
    ended = clock.now()
    if revised := generator.revise(completed):
        files.replace(folder / records.RECORDS, "".join(record.to_line() for record in revised))
    return LoadResult(revised or completed, health, started, ended, interrupt.asked, decided, is_denied)


def list_generator_warnings(fared: GeneratorStats, model: ClosedModel | OpenModel) -> list[str]:
    """Return warnings about how the load was generated that affect the reading of the verdict."""
    messages = []
    if isinstance(model, ClosedModel) and model.lockstep:
        messages.append(
            ngettext(
                "--lockstep: las {all} peticiones salen en {n} ráfaga; lo que falla antes o después de ella no se ve",
                "--lockstep: las {all} peticiones salen en {n} ráfagas; lo que falla entre dos ráfagas no se ve",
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
                late=format_duration(LATE),
                worst=format_duration(fared.worst),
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
