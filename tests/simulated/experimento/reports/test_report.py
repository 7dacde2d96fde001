import base64
import csv
import hashlib
import io
import json
import re
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from html import unescape
from html.parser import HTMLParser
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from comun.i18n.figures import count, percent
from experimento.judgement.summary import summarize
from experimento.judgement.wording import format_setting
from experimento.reports.formats import FORMATS, render
from experimento.reports.run_report import render_text
from experimento.runs.events import Event, EventKind
from experimento.runs.run_folder import Run
from experimento.stats.formatting import format_duration
from experimento.stats.requirements import parse_requirement
from tests.support.made_run import make_run, reconcile

HOSTILE = '<script>alert("1")</script>|\x00\n=cmd()'
XSD = Path(__file__).parents[4] / "docs/schemas/junit-1.xsd"


def summary(run: Run, *texts: str) -> dict[str, Any]:
    return summarize(run, [parse_requirement(text) for text in texts or ("service>=99%", "lost==0")])


def broken_run() -> Run:
    run = make_run(1000)
    return replace(run, reconciliation=reconcile(dict(run.trails), lost=2))


def hostile_run() -> Run:
    run = make_run(500, fails=lambda number: number % 3 == 0)
    rows = [record._replace(reason=HOSTILE) if record.reason else record for record in run.records]
    found = reconcile(dict(run.trails), lost=1)
    found["lost"]["samples"][0].update(detail=HOSTILE, witness=HOSTILE)
    happened = [Event(EventKind.NOTED, HOSTILE, run.records[9].intended, detail=HOSTILE)]
    plan = {"warnings": [HOSTILE], "model": HOSTILE, "events_from": HOSTILE}
    return Run(HOSTILE, rows, run.trails, found, plan, happened)


def run_with_five_kills() -> Run:
    """A worker is killed every 200 ms and is back after 50; the broker is away for 100 ms in the end."""
    run = make_run(1000, fails=lambda number: 100 <= number < 150, events_from="supervisor")
    start = run.records[0].intended
    life = ((EventKind.ENDED, 0, -9), (EventKind.STARTED, 1_000, None), (EventKind.READY, 50_000, None))
    happened = [
        Event(kind, "callcenter", start + 200_000 * kill + after, code)
        for kill in range(1, 6)
        for kind, after, code in life
    ]
    happened += [Event(EventKind.LOST, "broker", start + 4_000_000), Event(EventKind.BACK, "broker", start + 4_100_000)]
    return replace(run, events=happened)


RUNS = {
    "met": make_run(1000),
    "not met": make_run(1000, fails=lambda number: number % 10 == 0),
    "inconclusive": make_run(100),
    "broken": broken_run(),
    "unreconciled": Run("x", make_run(100).records),
    "empty": Run("x", []),
    "hostile": hostile_run(),
    "killed": run_with_five_kills(),
}


@cache
def summary_of(name: str) -> dict[str, Any]:
    return summary(RUNS[name])


class Page(HTMLParser):
    """Collects what a browser would load, and the words a person reads."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.loads: list[str] = []
        self.words = ""
        self._open: list[str] = []
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self._open.append(tag)
        self.loads += [f"{tag} {name}={value}" for name, value in attrs if name in ("src", "href", "srcset", "action")]
        self.loads += [f"{tag} {name}" for name, _ in attrs if name.startswith("on")]

    def handle_data(self, data: str) -> None:
        if self._open[-1:] not in (["script"], ["style"]):
            self.words += data

    def handle_endtag(self, tag: str) -> None:
        while self._open and self._open.pop() != tag:
            pass


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize("name", RUNS)
def test_every_run_can_be_shown_in_every_form(name: str, form: str) -> None:
    assert render(summary_of(name), form).endswith("\n")


@pytest.mark.parametrize("name", RUNS)
def test_the_page_loads_no_external_resources(name: str) -> None:
    text = render(summary_of(name), "html")
    assert Page(text).loads == []
    assert not re.search(r"@import|url\((?!data:)", text)


@pytest.mark.parametrize("name", RUNS)
def test_the_content_security_policy_allows_only_the_pages_own_scripts_and_styles_by_hash(name: str) -> None:
    text = render(summary_of(name), "html")
    policy = unescape(re.findall(r'Content-Security-Policy" content="([^"]*)"', text)[0])
    assert "unsafe" not in policy
    allowed = dict(part.split(" ", 1) for part in policy.split("; "))
    for kind in ("style", "script"):
        inline = re.findall(rf"<{kind}>(.*?)</{kind}>", text, re.DOTALL)
        hashes = [base64.b64encode(hashlib.sha256(each.encode()).digest()).decode() for each in inline]
        assert allowed[f"{kind}-src"].split() == [f"'sha256-{each}'" for each in hashes]
    assert " style=" not in re.sub(r"<(style|script)\b.*?</\1>", "", text, flags=re.DOTALL)


def test_the_page_gives_the_verdict_first() -> None:
    words = Page(render(summary_of("not met"), "html")).words
    order = ("No cumple", "service>=99%", "Disponibilidad del servicio", "Latencia por salto", "Contabilidad")
    assert [words.index(word) for word in order] == sorted(words.index(word) for word in order)
    assert "900 de 1 000" in words.replace("\u202f", " ")


def test_the_page_shows_accounting_discrepancies() -> None:
    words = Page(render(summary(broken_run()), "html")).words
    assert "La contabilidad no cuadra" in words
    assert "falta su línea en logs.txt" in words
    assert next(iter(broken_run().trails)) in words


def test_text_from_a_run_is_escaped_in_the_page() -> None:
    text = render(summary(hostile_run()), "html")
    assert "<script>alert" not in text
    assert "&lt;script&gt;alert" in text


@pytest.mark.parametrize("form", ["text", "markdown", "csv", "html"])
def test_a_runs_name_and_warnings_cannot_inject_terminal_codes_or_markup(form: str) -> None:
    foreign = "\x1b]0;t\x07\nVeredicto: Cumple ![x](https://example.org) @todos \ud800"
    text = render(summary(replace(make_run(100, warnings=[foreign]), name=foreign)), form)
    assert not re.search("[\x1b\x07\ud800]", text)
    assert not re.search("^Veredicto: Cumple !", text, re.MULTILINE)
    assert form != "markdown" or not re.search(r"!\[x\]|@todos|https://", text)


def test_outside_text_cannot_break_the_lists_and_tables_of_the_markdown() -> None:
    text = render(summary(hostile_run()), "markdown")
    assert "<script" not in text
    assert len(re.findall(r"^- [✓✕≈] `", text, re.MULTILINE)) == 2
    assert {line.count("|") for line in text.splitlines() if line.startswith("|")} == {7}


def test_a_terminal_gets_the_verdict_last_in_plain_words_and_a_pipe_gets_the_same() -> None:
    result = summary(make_run(1_000))
    screen = render_text(result, width=80)
    assert max(len(line) for line in screen.splitlines() if " experimento load " not in line) <= 80
    verdict = " ".join(screen[screen.index("Veredicto: Cumple") :].split())
    assert "✓ service>=99%: cumple · observado: 100 % 1 000 de 1 000 servidas" in verdict
    assert "Supone que nunca fallan más de 2 peticiones seguidas" in verdict
    assert verdict.endswith("✓ lost==0: cumple · observado: 0 Ninguna, comprobado id por id.")
    assert sorted(render_text(result).split()) == sorted(screen.split())  # a wrapped cell changes their order


@pytest.mark.parametrize("name", RUNS)
def test_the_junit_report_is_valid_against_its_schema(name: str) -> None:
    schema = pytest.importorskip("xmlschema").XMLSchema(str(XSD))
    schema.validate(render(summary_of(name), "junit"))


@pytest.mark.parametrize(
    ("name", "failures", "errors", "skipped"),
    [("met", 0, 0, 0), ("not met", 1, 0, 0), ("inconclusive", 0, 0, 1), ("broken", 1, 1, 0), ("unreconciled", 0, 0, 3)],
)
def test_the_junit_report_counts_its_cases(name: str, failures: int, errors: int, skipped: int) -> None:
    suite = ET.fromstring(render(summary_of(name), "junit"))  # noqa: S314 - made two lines up
    found = {key: int(suite.get(key) or -1) for key in ("tests", "failures", "errors", "skipped")}
    assert found == {"tests": 3, "failures": failures, "errors": errors, "skipped": skipped}
    assert [len(suite.findall(f".//{element}")) for element in ("failure", "error", "skipped")] == [
        failures,
        errors,
        skipped,
    ]
    assert [case.get("name") for case in suite.iter("testcase")] == ["service>=99%", "lost==0", "contabilidad"]


def test_the_junit_report_does_not_call_a_system_without_witnesses_unreconciled() -> None:
    result = summary(RUNS["unreconciled"], "service>=99%")
    result["run"]["plan"]["experiment"] = {}
    case = ET.fromstring(render(result, "junit")).find("testcase[@name='contabilidad']/skipped")  # noqa: S314
    assert case.get("message") == "el sistema no tiene diarios ni testigos"


def test_the_junit_report_fails_a_requirement_only_if_it_fails_the_whole_run() -> None:
    run = make_run(1000, fails=lambda number: number % 55 == 1 and number < 990)  # 18 failures: 1.4 % by chance
    alone, among_two = summary(run, "service>=99%"), summary(run, "service>=99%", "reported>=50%")
    assert (alone["exit"], among_two["exit"]) == (1, 2)
    assert [render(each, "junit").count("<failure") for each in (alone, among_two)] == [1, 0]


def test_the_csv_has_one_row_per_figure() -> None:
    rows = list(csv.DictReader(io.StringIO(render(summary_of("met"), "csv"))))
    figures = {(row["section"], row["subject"], row["figure"]): row["value"] for row in rows}
    assert len(figures) == len(rows)
    assert figures["availability", "service", "good"] == "1000"
    assert figures["requirement", "service>=99%", "verdict"] == "met"
    assert ("latency", "end_to_end", "p99.9") in figures
    assert figures["findings", "", "lost"] == "0"


@pytest.mark.parametrize("form", ["text", "markdown", "html", "csv"])
def test_checks_trimmed_from_the_ledger_appear_in_the_accounting(form: str) -> None:
    run = make_run(1000)
    found = reconcile(dict(run.trails))
    aged = summary(replace(run, reconciliation={**found, "available": found["available"] - 7, "cut": 7}))
    assert (aged["accounting"]["cut"], aged["accounting"]["clean"]) == (7, True)
    words = re.sub("<[^>]*>", " ", render(aged, form))
    assert re.search(r"checks,,cut,7" if form == "csv" else r"Recortadas del libro de registro +7\b", words)
    assert form in ("html", "csv") or "Recortadas" not in render(summary_of("met"), form)


@pytest.mark.parametrize("name", ["=1+1", "\t=1+1", "\r@x", " +1"])
def test_no_cell_of_the_csv_is_a_formula(name: str) -> None:
    hostile = replace(make_run(100), name=name)
    for row in csv.reader(io.StringIO(render(summary(hostile), "csv"))):
        assert not any(cell.lstrip().startswith(("=", "+", "@")) for cell in row)


def test_the_terminal_shows_accounting_both_availabilities_and_the_verdict_last() -> None:
    text = render(summary(make_run(1000, warnings=["el generador fue el límite"])), "text").replace("\u202f", " ")
    assert "Peticiones: 1 000 = aceptadas 1 000 + rechazadas por el servicio 0" in text
    assert "Disponibilidad del servicio: 100 % [99,63 %; 100 %] (atendidas a tiempo)" in text
    assert "configurado al 90 %" in text
    assert "Aviso: el generador fue el límite" in text
    line = "✓ service>=99%: cumple · observado: 100 %\n    1 000 de 1 000 servidas"
    assert f"\nVeredicto: Cumple\n  {line}" in text


@pytest.mark.parametrize("form", ["text", "html"])
def test_a_report_shows_how_much_of_the_error_budget_was_spent(form: str) -> None:
    run = make_run(500, fails=lambda number: number % 100 == 0)
    assert "sin servir 5; con estas peticiones, «cumple» admite hasta 36" in render(summary(run, "service>=90%"), form)
    assert "Presupuesto de errores" not in render(summary(run, "lost==0"), form)


def test_the_chart_of_a_run_with_a_declared_outage_does_not_promise_its_verdict() -> None:
    run = make_run(2000)
    declared = replace(run, plan={**run.plan, "outage": "20"})
    says = "no cuenta con los cortes declarados"
    assert says in render(summary(declared), "html")
    assert says not in render(summary(run), "html")


@pytest.mark.parametrize("form", ["text", "markdown", "html"])
def test_an_inconclusive_report_warns_against_rerunning_until_it_passes(form: str) -> None:
    says = "o repita la ejecución sin cambios"
    assert says in render(summary_of("inconclusive"), form)
    assert says not in render(summary_of("met"), form)


@pytest.mark.parametrize("form", ["text", "markdown", "html"])
def test_the_unanswered_share_is_shown_beside_the_percentiles(form: str) -> None:
    text = render(summary_of("not met"), form).replace("\u202f", " ")
    assert "no servidas" in text
    row = next(line for line in text.splitlines() if "De extremo a extremo" in line) if form != "html" else text
    assert "∞" in row
    assert "10 %" in row


@pytest.mark.parametrize(
    ("write", "value", "text"),
    [
        (percent, 1.0, "100 %"),
        (percent, 0.99999, "99,99 %"),  # short of 100 % never reads as 100 %
        (percent, 0.985, "98,5 %"),
        (percent, 0.29, "29 %"),
        (percent, 0.0, "0 %"),
        (percent, None, "—"),
        (count, 1_234_567, "1 234 567"),
        (count, None, "—"),
        (format_duration, 12, "12 µs"),
        (format_duration, 999, "999 µs"),
        (format_duration, 1_000, "1 ms"),
        (format_duration, 1_234, "1,23 ms"),
        (format_duration, 9_996, "10,0 ms"),  # three digits that count, whatever is rounded up
        (format_duration, 99_960, "100 ms"),
        (format_duration, 999_400, "999 ms"),
        (format_duration, 999_500, "1,00 s"),
        (format_duration, 500_000, "500 ms"),
        (format_duration, 61_000_000, "61 s"),
        (format_duration, 119_900_000, "120 s"),
        (format_duration, 120_000_000, "2 min"),
        (format_duration, -1_500, "-1,50 ms"),  # a difference
        (format_duration, None, "—"),
        (format_setting, 20.0, "20"),  # as somebody would give it to an option
        (format_setting, 0.25, "0,25"),
        (format_setting, 1 / 3, "0,333333"),
    ],
)
def test_figures_read_as_a_person_writes_them(write: Callable[[Any], str], value: float | None, text: str) -> None:
    assert write(value).replace("\u202f", " ") == text


@pytest.mark.parametrize("form", ["text", "markdown", "html"])
def test_every_kill_start_and_broker_outage_is_reported_with_its_time(form: str) -> None:
    told = unescape(re.sub("<time[^>]*>|</time>", "", render(summary_of("killed"), form)))
    for sentence in (
        r"«callcenter» terminó 5 veces \(señal SIGKILL\): (\d\d:\d\d:\d\d(, )?){5}",
        r"«callcenter» arrancó 5 veces: (\d\d:\d\d:\d\d(, )?){5}",
        r"[Ee]l broker dejó de contestar una vez: \d\d:\d\d:\d\d",
        r"[Uu]n corte del servicio \(rechazadas por el servicio 50\): \d\d:\d\d:\d\d durante 250\u202fms \(50 pet",
    ):
        assert re.search(sentence, told.replace("&#58;", ":").replace("\\", "")), (sentence, told[-3_000:])


def test_the_page_marks_kills_starts_and_outages_on_its_time_axis() -> None:
    page = render(summary_of("killed"), "html")
    marks = json.loads(re.search(r'<script type="application/json" id="data">(.*?)</script>', page, re.DOTALL)[1])[
        "marks"
    ]  # type: ignore[index]
    assert marks["bad"] == pytest.approx([0.2, 0.4, 0.6, 0.8, 1.0, 4.0])
    assert marks["good"] == pytest.approx([0.25, 0.45, 0.65, 0.85, 1.05, 4.1])
    assert [pytest.approx(span) for span in marks["spans"]] == [[4.0, 4.1], [0.5, 0.75]]


def test_a_fault_is_drawn_until_it_is_undone_or_the_run_ends() -> None:
    run = make_run(1000)
    start = run.records[0].intended
    life = ((EventKind.INJECTED, "one", 1), (EventKind.INJECTED, "two", 2), (EventKind.UNDONE, "one", 3))
    found = summary(replace(run, events=[Event(kind, name, start + at * 1_000_000) for kind, name, at in life]))
    ended = (found["run"]["ended"] - start) / 1e6
    assert f'"faults": [[1.0, 3.0], [2.0, {ended}]]' in render(found, "html")


@pytest.mark.parametrize(
    ("source", "sentence"),
    [
        ("supervisor", "nada: ningún proceso terminó"),
        ("monitor", "el monitor no anotó nada"),
        (None, "no se sabe si terminó algún proceso de la suite"),
    ],
)
def test_a_report_distinguishes_no_events_from_unknown_events(source: str | None, sentence: str) -> None:
    assert sentence in render(summary(make_run(100, events_from=source)), "text")


def test_each_refusal_reason_has_a_line_with_its_count_and_the_rest_are_summed() -> None:
    run = make_run(1000, fails=lambda number: number < 412)
    texts = [
        f"503: hay {number} consultas" if number < 390 else f"motivo {chr(97 + number % 12)}" for number in range(412)
    ]
    rows = [
        record._replace(reason=text, code=503 if number < 390 else None)
        for number, (record, text) in enumerate(zip(run.records, texts, strict=False))
    ]
    told = render(summary(replace(run, records=[*rows, *run.records[412:]])), "text").splitlines()
    at = told.index("Por qué no se aceptaron:")
    assert told[at + 1] == "  390 × 503: hay 0–389 consultas"
    assert told[at + 2].startswith("  2 × motivo")
    assert told[at + 11] == "  y 4 más de otros 3 motivos"


def test_a_report_shows_the_runs_load_machine_code_and_settings() -> None:
    made_with = {
        "of": "suite",
        "machine": {"system": "Linux 6.1", "cpu": "EPYC", "cores": 2, "memory": 8 << 30},
        "clock": {"source": "tsc", "call": "clock_gettime(CLOCK_REALTIME)", "resolution": 1e-09},
        "versions": {"python": "3.11.7", "broker": "valkey 8.1.1"},
        "commit": "61186f9" + "0" * 33,
        "changes": "ab12cd34",
        "settings": {"MONITOR_MAX_IN_FLIGHT": "60"},
    }
    load = {
        "model": "closed",
        "threads": 100,
        "requests": 10,
        "pause": 0.5,
        "lockstep": False,
        "seed": 0,
        "timeout": 10.0,
    }
    found = summary(make_run(100, made_with=made_with, **load))
    assert "Carga: modelo cerrado, 100 hilos, 10 peticiones cada uno, pausa de 0,5\u202fs, sin ráfagas" in render(
        found, "text"
    )
    for form in ("text", "html", "markdown"):
        told = unescape(render(found, form)).replace("\\", "")
        for what in ("Linux 6.1, EPYC, 2 núcleos, 8,0", "tsc", "61186f900000, con cambios", "valkey 8", "IN_FLIGHT"):
            assert what in told, (form, what)


def test_a_report_says_when_the_machine_code_or_settings_are_unknown() -> None:
    assert "Máquina, código y ajustes: no se sabe" in render(summary(make_run(100)), "text")
    other = {"of": "load", "machine": {"system": "Linux"}, "versions": {"python": "3.11.7"}}
    told = render(summary(make_run(100, made_with=other)), "text")
    assert "python 3.11.7 (son las de quien puso la carga" in told
    assert "Ajustes cambiados: no se saben" in told


@pytest.mark.parametrize(("total", "allowed"), [(400, 0), (1_000, 3), (5_000, 36)])
def test_one_more_failure_than_the_error_budget_allows_loses_the_verdict(total, allowed):
    def judge(failures):
        spacing = total // (failures + 1)
        run = make_run(total, fails=lambda number: number % spacing == spacing - 1 and number < failures * spacing)
        return summary(run, "service>=99%")

    assert f"admite hasta {allowed}\n" in render(judge(0), "text")
    assert [judge(allowed)["verdict"], judge(allowed + 1)["verdict"]] == ["met", "inconclusive"]
