"""Exit code, terminal, HTML, JSON, JUnit and Markdown give the same verdict, and none says "met" without evidence."""

import json
import re
from collections.abc import Callable
from dataclasses import replace
from html import unescape
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest
from click.testing import CliRunner
from rich.console import Console

from comun.errors import ConfigurationError, StoreUnavailable
from comun.messages import Status
from experimento.cli import compare
from experimento.cli import report as cli_report
from experimento.exits import Exit
from experimento.judgement.summary import summarize
from experimento.reports.judge_folder import judge_folder
from experimento.runs.records import read_records
from experimento.runs.run_folder import Run
from experimento.runs.settling import SettleLimits
from experimento.runs.trails import LedgerUnreadable, Trail
from experimento.stats.requirements import parse_requirement
from experimento.system.evidence.suite_evidence import SuiteNotLocal
from experimento.workload.run import reconcile_run
from tests.support.made_run import START, make_run, reconcile, write_run

HEADLINES = {
    "Cumple (solo la aceptación: no se pudieron leer las respuestas)": Exit.MET,
    "Cumple": 0,
    "No cumple": 1,
    "No concluyente": 2,
    "La contabilidad no cuadra": 3,
}
HEADLINES["Hay peticiones perdidas"] = 3
STATES = {"met": 0, "not_met": 1, "inconclusive": 2, "broken": 3}


def with_ends(run: Run, number: int, end: str, **more) -> Run:
    """The same run with so many requests that have another end than "answered"."""
    trails = dict(run.trails)
    for check_id in list(trails)[:: len(trails) // number][:number]:
        trails[check_id] = Trail(None, (None,) * 5)
    return replace(run, trails=trails, reconciliation=reconcile(trails) | {"in_flight": 0, end: number, **more})


def unchanged(_folder: Path) -> None:
    pass


def delete(*names: str) -> Callable[[Path], None]:
    return lambda folder: [(folder / name).unlink() for name in names]


def keep_lines(name: str, keep: Callable[[int, str], bool]) -> Callable[[Path], None]:
    def damage(folder: Path) -> None:
        lines = (folder / name).read_text().splitlines(keepends=True)
        (folder / name).write_text("".join(line for number, line in enumerate(lines) if keep(number, line)))

    return damage


def empty_reconciliation(folder: Path) -> None:
    (folder / "reconciliation.json").write_text("{}")


HEALTHY = make_run(1000, evidence=True, recorded=1000)
FAILING = make_run(1000, fails=lambda number: number % 10 == 0, evidence=True, recorded=1000)
ONLY_SERVICE = replace(HEALTHY, plan={**HEALTHY.plan, "requirements": ["service>=90%"]})
REFUSED = make_run(100, fails=lambda _number: True, requirements=["lost==0"])
CASES = {
    "healthy": (HEALTHY, unchanged, Exit.MET),
    "only the client's view exists": (replace(make_run(1000), reconciliation=None, trails={}), unchanged, Exit.MET),
    "every tenth request is refused": (FAILING, unchanged, Exit.NOT_MET),
    "refusals decide without other evidence": (FAILING, delete("reconciliation.json", "trails.jsonl"), Exit.NOT_MET),
    "too few requests": (make_run(80), unchanged, Exit.INCONCLUSIVE),
    "one is lost": (with_ends(HEALTHY, 1, "lost_checks"), unchanged, Exit.BROKEN),
    "one is still in flight": (with_ends(HEALTHY, 1, "in_flight"), unchanged, Exit.INCONCLUSIVE),
    "one is unknown": (with_ends(HEALTHY, 1, "cut"), unchanged, Exit.INCONCLUSIVE),
    "one is unknown, and losses are not required": (with_ends(ONLY_SERVICE, 1, "cut"), unchanged, Exit.INCONCLUSIVE),
    "half are unknown, which is no failure": (with_ends(HEALTHY, 500, "cut"), unchanged, Exit.INCONCLUSIVE),
    "a source is partial": (
        replace(HEALTHY, reconciliation={**HEALTHY.reconciliation, "partial": True}),
        unchanged,
        Exit.INCONCLUSIVE,
    ),
    "nothing was accepted, so nothing could be lost": (REFUSED, unchanged, Exit.INCONCLUSIVE),
    "the reconciliation is deleted": (ONLY_SERVICE, delete("reconciliation.json"), Exit.INCONCLUSIVE),
    "all evidence is deleted": (HEALTHY, delete("reconciliation.json", "trails.jsonl"), Exit.INCONCLUSIVE),
    "the reconciliation is empty": (HEALTHY, empty_reconciliation, Exit.INCONCLUSIVE),
    "the trails are truncated": (HEALTHY, keep_lines("trails.jsonl", lambda n, _: n % 10 > 0), Exit.INCONCLUSIVE),
    "the refusals are deleted": (
        FAILING,
        keep_lines("records.jsonl", lambda _, line: "refused" not in line),
        Exit.INCONCLUSIVE,
    ),
}


def report(folder: Path, form: str) -> tuple[int, str]:
    done = CliRunner().invoke(cli_report.command, [str(folder), "--format", form], standalone_mode=False)
    assert done.exception is None, done.exception
    return done.return_value, done.stdout


def exit_of_junit(text: str, *, client_only: bool) -> int:
    """The accounting case of a system without other evidence is skipped, and decides nothing."""
    suite = ET.fromstring(text)  # noqa: S314 our own output
    skipped = int(suite.get("skipped")) - client_only
    return 3 if int(suite.get("errors")) else 1 if int(suite.get("failures")) else 2 if skipped else 0


@pytest.mark.parametrize(("run", "damage", "expected"), CASES.values(), ids=CASES)
def test_every_format_gives_the_same_verdict(run: Run, damage, expected: Exit, tmp_path: Path) -> None:
    folder = write_run(run, tmp_path / "run")
    damage(folder)
    reports = {form: report(folder, form) for form in ("text", "markdown", "html", "junit", "csv")}
    text, markdown, html, junit, csv = (output for _code, output in reports.values())
    summary = json.loads((folder / "summary.json").read_text())
    verdicts = {
        **{f"exit code of {form}": code for form, (code, _output) in reports.items()},
        "terminal": HEADLINES[re.search(r"^Veredicto: (.+)$", text, re.MULTILINE)[1]],
        "markdown": HEADLINES[re.match(r"## (.+) · ", markdown)[1]],
        "html headline": HEADLINES[re.search(r"<span>([^<]+)</span></h1>", html)[1]],
        "html state": STATES[re.search(r'class="verdict" data-state="(\w+)"', html)[1]],
        "json": summary["exit"],
        "junit": exit_of_junit(junit, client_only=run.reconciliation is None),
        "csv": int(re.search(r"^run,run,exit,(\d)$", csv, re.MULTILINE)[1]),
    }
    assert verdicts == dict.fromkeys(verdicts, expected)
    assert expected is Exit.BROKEN or STATES[summary["verdict"]] == expected
    for gap in summary["gaps"]:
        assert all(gap[1:] in unescape(output) for output in (text, markdown, html, junit))


@pytest.mark.parametrize("end", ["cut", "in_flight"])
def test_no_report_gives_the_all_clear_while_a_request_is_open(end: str, tmp_path: Path) -> None:
    folder = write_run(with_ends(HEALTHY, 1, end), tmp_path / "run")
    for form in ("text", "markdown", "html", "junit"):
        assert not re.search("comprobado id por id|La contabilidad cuadra|Conciliación:", report(folder, form)[1])


def test_the_cause_of_a_doubt_is_in_every_format(tmp_path: Path) -> None:
    folder = write_run(with_ends(HEALTHY, 3, "cut", notes=["el testigo contesta 401"]), tmp_path / "run")
    for form in ("text", "markdown", "html", "junit"):
        assert "el testigo contesta 401" in report(folder, form)[1]


@pytest.mark.parametrize(
    ("text", "verdict"),
    [
        ("lost<=3", "met"),  # even if all three are lost
        ("lost<3", "inconclusive"),
        ("lost==2", "inconclusive"),  # it may still come to that
        ("lost==4", "not_met"),
        ("duplicated==0", "inconclusive"),
    ],
)
def test_a_count_is_decided_only_if_the_unknown_requests_cannot_change_it(text: str, verdict: str) -> None:
    assert summarize(with_ends(HEALTHY, 3, "cut"), [parse_requirement(text)])["requirements"][0]["verdict"] == verdict


class Unreadable:
    """Evidence that cannot be gathered."""

    def __init__(self, error: Exception) -> None:
        self.error = error

    def told(self) -> dict:
        return {}

    def gather(self, *_args, **_kwargs) -> dict:
        raise self.error

    def happened(self, _start: int, _end: int) -> tuple[None, list]:
        return None, []


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ConfigurationError("the cause"), Exit.INCONCLUSIVE),
        (StoreUnavailable("the cause"), Exit.INCONCLUSIVE),
        (LedgerUnreadable("the cause"), Exit.INCONCLUSIVE),
        (SuiteNotLocal("the cause"), Exit.MET),  # a suite on another machine only ever has the client's view
    ],
)
def test_evidence_that_cannot_be_read_does_not_leave_the_client_to_decide(
    error: Exception, expected: Exit, tmp_path: Path
) -> None:
    folder = write_run(replace(make_run(1000), reconciliation=None, trails={}), tmp_path / "run")
    plan = {"started": START, "interrupted": False, "warnings": []}
    reconcile_run(folder, plan, read_records(folder), Unreadable(error), Console(quiet=True), settle=SettleLimits(0))
    summary = judge_folder(folder, ())
    code, text = report(folder, "text")
    assert summary["exit"] == code == expected
    assert "the cause" in text


def without_times(run: Run, every: int) -> Run:
    """Some requests are known to have finished, as by a witness, and no journal says when."""
    untimed = dict.fromkeys(list(run.trails)[::every], Trail(Status.AVAILABLE, (None,) * 5))
    return replace(run, trails={**run.trails, **untimed})


@pytest.mark.parametrize(
    ("text", "verdict"),
    [
        ("end_to_end_p50<1s", "met"),  # even if all of those were slow
        ("end_to_end_p99<1s", "inconclusive"),
        ("end_to_end_p50<1ms", "not_met"),  # even if all of those were fast
    ],
)
def test_a_request_that_finished_at_an_unknown_time_is_not_infinitely_slow(text: str, verdict: str) -> None:
    summary = summarize(without_times(HEALTHY, 10), [parse_requirement(text)])
    (item,) = summary["requirements"]
    assert item["verdict"] == verdict
    assert item["observed"] < 1e6
    latency = summary["latency"]["end_to_end"]
    assert (latency["count"], latency["unanswered"]) == (900, 0)
    assert latency["max"] < 1e6
    assert None not in summary["timeline"]["latency"]["end_to_end"]["p99"]


def test_latency_is_unknown_if_no_request_has_a_time() -> None:
    summary = summarize(without_times(HEALTHY, 1), [parse_requirement("end_to_end_p99<1s")])
    assert (summary["verdict"], summary["latency"]["end_to_end"]["unanswered"]) == ("inconclusive", None)


@pytest.mark.parametrize("later", [with_ends(HEALTHY, 300, "cut"), without_times(HEALTHY, 3)])
def test_unknown_requests_do_not_make_a_run_worse_than_another(later: Run, tmp_path: Path) -> None:
    folders = [str(write_run(run, tmp_path / name)) for name, run in (("a", HEALTHY), ("b", later))]
    done = CliRunner().invoke(compare.command, folders, standalone_mode=False)
    assert done.return_value == Exit.INCONCLUSIVE
    assert "no se sabe cómo o cuándo terminaron en b" in done.stderr


@pytest.mark.parametrize(
    ("unanswered", "stalled", "text", "expected"),
    [
        (53, False, "service>=99%", Exit.INCONCLUSIVE),  # one outage, which may be rare
        (53, True, "service>=99%", Exit.NOT_MET),
        (1, True, "service>=99%", Exit.INCONCLUSIVE),
        (1000, True, "p95<2s", Exit.INCONCLUSIVE),  # the requests themselves were quick
        (0, True, "service>=99%", Exit.MET),  # it stopped after the last answer
    ],
)
def test_a_suite_that_has_stopped_answering_is_never_met(unanswered, stalled, text, expected):
    run = make_run(1000, stalled=stalled)
    answered = 1000 - unanswered
    trails = dict(list(run.trails.items())[:answered])
    run = replace(run, trails=trails, reconciliation={"accepted": 1000, "available": answered, "in_flight": unanswered})
    assert summarize(run, [parse_requirement(text)])["exit"] == expected
