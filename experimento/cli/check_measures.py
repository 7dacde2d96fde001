"""`python -m experimento check`: show a value that each `[[measure]]` reads."""

import time
from collections.abc import Iterator
from contextlib import ExitStack

from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.cli.check_delivery import CheckResult
from experimento.judgement.logged_values import iter_doubts
from experimento.stats.formatting import format_duration
from experimento.system.evidence.logs import LINE_PATIENCE, quote_line
from experimento.system.evidence.measure_watch import MeasureReader, open_measure
from experimento.system.reading import System
from experimento.workload.load import MonotonicClock

_POLL = 0.01  # seconds


def add_measure_checks(system: System, checks: Iterator[CheckResult]) -> Iterator[CheckResult]:
    """Yield the other checks, and then a line for each measure, which is read meanwhile."""
    now = MonotonicClock().now
    readers = []
    failures: list[CheckResult] = []
    with ExitStack() as sources:
        for table in system.tables.measure:
            try:
                readers.append(sources.enter_context(open_measure(table, system.folder, now)))
            except SuiteError as exc:
                failures.append((False, str(exc)))
        yield from checks
        yield from failures
        deadline = now() + LINE_PATIENCE
        for reader in readers:
            reader.poll()
            while not reader.texts and now() < deadline:
                time.sleep(_POLL)
                reader.poll()
            yield _show_value(reader, now())


def _show_value(reader: MeasureReader, now: int) -> CheckResult:
    """Show the newest value. It may be an earlier one, since few requests may make the system record one."""
    prefix = f"[[measure]] {reader.table.name}, {reader.log.name}: "
    if reader.problem:
        return False, prefix + reader.problem
    reader.keep_newest_value()
    measure = reader.collect(now)
    if not measure["values"] or measure["values"][0] is None or measure["ambiguous"]:
        return None, f"[[measure]] {reader.table.name}: {'; '.join(iter_doubts(measure))}"
    value = measure["values"][0]
    meaning = format_duration(value) if reader.table.unit else _("sí") if value else _("no")
    return True, prefix + _("«{quote}» se lee como {value}", quote=quote_line(reader.texts[0]), value=meaning)
