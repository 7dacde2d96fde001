"""Released names that the suite no longer uses, or that have other arguments. Only `aliases.txt` leads here."""

from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

import rich.table
from rich.console import Console

from comun.config.settings import Settings, variable
from comun.i18n.language import _
from experimento.account.graph import TaskGraph
from experimento.account.outcomes import Account
from experimento.capacity.report import tabulate_by_load
from experimento.capacity.search import Capacity
from experimento.causes.findings import format_findings
from experimento.causes.model import Deployment, Expected
from experimento.diagnosis.model import Risk
from experimento.diagnosis.risks import list_risks
from experimento.faults.target import FaultScope
from experimento.journal.workers import Worker
from experimento.judgement.models import Summary
from experimento.output.terminal import to_rich_table
from experimento.reports.account import describe_findings, format_application, tabulate_hops
from experimento.runs.records import RequestOutcome
from experimento.system.evidence.interface import EvidenceSource, make_evidence
from experimento.system.file.schema import Request
from experimento.system.reading import System
from experimento.system.request import answers
from experimento.system.suite import load_suite_system
from experimento.workload.run import FinishedRun, RunSpec, conclude_run

_FIRST_FIELDS = ("model", "timeout", "settle", "requirements", "until_decided")  # after `url`, in their order

SHARES = ("service", "reported")
COUNTS = ("lost", "duplicated", "unexpected", "altered", "unanswered", "in_flight")
MASKED = "masked"
OF_MONITOR = ("detection", "recovery_detection", "misses", "false_alarms")
DETECTION, RECOVERY_DETECTION, MISSES, FALSE_ALARMS = OF_MONITOR


class Order(RunSpec):
    """A `RunSpec` that also takes the suite's `url` in place of a system."""

    def __init__(self, system: System | str = "", *args: Any, url: str = "", **fields: Any) -> None:
        if isinstance(system, str):
            fields |= dict(zip(_FIRST_FIELDS, args, strict=False))
            system = load_suite_system(Settings.load(), url or system)
            args = ()
        super().__init__(system, *args, **fields)

    @property
    def url(self) -> str:
        return self.system.tables.put.url


def target_url(url: str | None, settings: Settings) -> str:
    """Return the address to put under load: `url`, or else that of this machine's suite."""
    return load_suite_system(settings, url).tables.put.url


def read_answer(code: int, body: bytes) -> tuple[RequestOutcome, str | None, str | None]:
    """Return the outcome, check id and refusal reason of one of the suite's responses."""
    return answers.read_answer(answers.Answer(code, body), _load_request_table())


@cache
def _load_request_table() -> Request:
    return load_suite_system(Settings.load()).tables.request


def conclude(
    folder: Path,
    plan: dict[str, Any],
    evidence: EvidenceSource | Settings | None = None,
    *args: Console,
    **options: Any,
) -> Summary:
    """Call `conclude_run`. In place of the evidence it also takes the `settings` of the suite at the plan's URL."""
    source = options.pop("settings", evidence)
    if isinstance(source, Settings):
        source = make_evidence(load_suite_system(source, plan["url"]), source)
    return conclude_run(folder, plan, source, *args, **options)


def build_probe_table(done: Sequence[FinishedRun], found: Capacity) -> rich.table.Table:
    """Return the probes of a capacity search for a `rich` console."""
    return to_rich_table(tabulate_by_load(done, found), boxed=False)


def build_hop_table(path: TaskGraph) -> rich.table.Table:
    """Return the tasks of an account for a `rich` console."""
    return to_rich_table(tabulate_hops(path), boxed=False)


def format_finding_lines(account: Account) -> list[str]:
    """Return the findings of an account and the application's versions, as plain lines."""
    lines = list(format_findings(describe_findings(account)))
    return [*(["", _("Causas y remedios") + ":", *lines, ""] if lines else []), format_application(account)]


def predict_risks(workers: Sequence[Worker], expected: Expected, *, append_only: bool | None) -> list[Risk]:
    """Return the risks that the workers' settings alone imply. `append_only` is None if unknown."""
    return list_risks(Deployment(workers, expected, append_only))


def load_described_system(settings: Settings) -> System | None:
    """Return the system described by the file in EXPERIMENT; None if the target is the supervised suite."""
    return FaultScope.of_file(settings, variable("EXPERIMENT")).system
