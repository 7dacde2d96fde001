"""Find the request that met each fault which a system logs, by its id. Times are microseconds."""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager

from comun.i18n.language import N_, _
from comun.inputs.id_spelling import canonical
from experimento.faults.catalogue import Fault
from experimento.faults.detect.arrivals import LoggedEvents, LogObserver
from experimento.faults.detect.log_events import SECOND, merge_lines
from experimento.faults.detect.newness import SourceLines, select_new_lines
from experimento.faults.load import Load
from experimento.faults.plan import FaultPeriod
from experimento.faults.target import Target, require_application
from experimento.judgement.own_masking import NEEDS_ID_GROUP, NEEDS_SENT_ID
from experimento.runs.detection import Obstacle
from experimento.runs.records import Record
from experimento.runs.request_faults import RequestFaults, UnreadPeriod, write_request_faults
from experimento.sources import Clock, Gap
from experimento.sources.blocks import Arrival
from experimento.sources.lines import LinePattern
from experimento.stats.metrics import Metric
from experimento.stats.requirements import Requirement
from experimento.system.evidence.logs import LINE_PATIENCE, open_log, quote_line
from experimento.system.file.fault_tables import CommandFault
from experimento.system.file.schema import MARK, Experiment
from experimento.system.reading import System
from experimento.workload.load import MonotonicClock

LONGEST_LAG = 5 * SECOND  # for which the end of a run waits for a source that is behind
_POLL = 0.01  # seconds


def explain_unjudgeable(requirement: Requirement, tables: Experiment, name: str) -> str:
    """Return why a requirement cannot be judged for a fault that the system makes itself; "" if it can."""
    table = tables.find_fault(name)
    values = {"requirement": requirement.text, "name": name}
    if requirement.of_outage or requirement.metric is Metric.RECOVERY_DETECTION:
        return _(
            "{requirement} necesita saber cuándo termina cada fallo, y el registro de «{name}» no lo dice.", **values
        )
    if not requirement.of_masking:
        return ""
    if table.unserved:
        return _("{requirement} no va con «{name}»: con «unserved», todo fallo llega a un cliente.", **values)
    advice = [] if table.has_ids else [_(NEEDS_ID_GROUP)]
    advice += [] if tables.has_request_ids else [_(NEEDS_SENT_ID, mark=MARK)]
    if not advice:
        return ""
    message = N_("{requirement} necesita saber qué petición sufrió cada fallo «{name}»: {advice}.")
    return _(message, **values, advice="; ".join(advice))


def match_fault_lines(observer: LogObserver, table: CommandFault) -> LoggedEvents:
    return LoggedEvents(observer, LinePattern(f"[[fault]] {table.name}, line", table.line) if table.line else None)


@contextmanager
def open_fault_lines(system: System, fault: Fault, now: Clock) -> Iterator[LoggedEvents]:
    """Start reading a fault's log, past what it has from before the run. Raises SuiteError."""
    table = system.tables.find_fault(fault.name)
    with closing(open_log(table, system.folder, now)) as log:
        lines = match_fault_lines(LogObserver(log, now), table)
        lines.observer.read_earlier()
        yield lines


def watch_request_faults(target: Target, fault: Fault, load: Load) -> FaultPeriod:
    """Follow a fault's log for as long as the load runs, and store its faults by request. Raises SuiteError."""
    now = MonotonicClock().now
    system = require_application(target).system
    with open_fault_lines(system, fault, now) as lines:
        start = now()
        _follow(lines.observer, lambda: load.has_ended)
        FaultCounter(system.tables, fault, lines, start).store(load, now)
    return FaultPeriod(start, load.ended)


def _follow(observer: LogObserver, is_over: Callable[[], bool]) -> None:
    while not is_over():
        time.sleep(_POLL)
        observer.poll()


class FaultCounter:
    """Counts the lines of a fault's log, which has been read since `start`, by the request that they name."""

    def __init__(self, tables: Experiment, fault: Fault, lines: LoggedEvents, start: int) -> None:
        self._tables = tables
        self._fault = fault
        self._lines = lines
        self._start = start

    def store(self, load: Load, now: Clock) -> None:
        """Read the last lines of a load that has ended, and write the counts to its run. Raises SuiteError."""
        observer = self._lines.observer
        read_until = load.ended + LINE_PATIENCE
        last_moment = now() + LONGEST_LAG
        _follow(observer, lambda: observer.until >= read_until or now() >= last_moment)
        write_request_faults(load.folder, self.count(load.requests.list_records()))

    def count(self, requests: Iterable[Record]) -> RequestFaults:
        has_ids = self._lines.has_ids and self._tables.has_request_ids
        request_ids = {canonical(request.id): request.id for request in requests if request.id and has_ids}
        source = self._lines.list_lines(by_id=True)
        counts = self._count_by_id(select_new_lines(source, SourceLines("", ()), self._start).faults)
        doubtful_ids = {line.id for line in source.lines} - counts.keys()
        if self._tables.request.id is None:  # this run has made its ids, so no line that has one is old
            own_lines = [line for line in source.lines if line.id in doubtful_ids and line.id in request_ids]
            counts |= self._count_by_id(own_lines)
            counts |= Counter(request_ids.keys() & source.earlier_ids)
        foreign_ids = [name for name in counts if name not in request_ids] if has_ids else []
        return {
            "fault": self._fault.name,
            "source": self._tables.find_fault(self._fault.name).source,
            "name": source.name,
            "faults": counts.total(),
            "has_ids": has_ids,
            "by_request": {request_ids[name]: number for name, number in counts.items() if name in request_ids},
            "maybe_old": sorted(request_ids[name] for name in (doubtful_ids - counts.keys()) & request_ids.keys()),
            "foreign": sum(counts[name] for name in foreign_ids),
            "foreign_id": quote_line(foreign_ids[-1]) if foreign_ids else "",
            "gaps": self._list_gaps(),
            "obstacle": None if counts else self._explain_lack_of_faults(),
        }

    def _count_by_id(self, lines: Sequence[Arrival]) -> Counter[str]:
        """Each line is a fault, such as that of a retry, unless `lasts` joins it to the previous one."""
        return Counter(event.line.id for event in merge_lines(lines, round(self._fault.lasts * SECOND)))

    def _list_gaps(self) -> list[UnreadPeriod]:
        gaps = [Gap(0, self._start, _("la carga empezó antes que la lectura")), *self._lines.observer.gaps]
        return [{"start": gap.start, "end": gap.end, "detail": gap.cause} for gap in gaps]

    def _explain_lack_of_faults(self) -> Obstacle:
        observer = self._lines.observer
        if observer.problem:
            return {"code": "unreadable_faults", "detail": observer.problem}
        return {"code": "no_fault", "detail": observer.last_text}
