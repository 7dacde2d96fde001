import json
import os
import re
import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from comun.errors import AccessDenied, ConfigurationError
from comun.installation import ROOT
from experimento.cli import compare as cli_compare
from experimento.cli import report as cli_report
from experimento.comparison import report as comparison_report
from experimento.comparison.two_runs import compare_two_runs as compare_figures
from experimento.exits import Exit
from experimento.judgement.measures import measure_run
from experimento.reports.formats import SUMMARY, ReportUnwritable
from experimento.reports.run_report import render_text
from experimento.runs import events, records, run_folder, trails
from experimento.runs.records import RequestOutcome, UnreadableRun, read_records
from tests.support import forks
from tests.support.made_run import START, make_run, write_run

pytestmark = pytest.mark.extended


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return write_run(make_run(500, name="run"), tmp_path / "run")


def typed(folder: Path, *, terminal: bool, **variables: str) -> str:
    """Return what `report` writes to a terminal or to a pipe."""
    read, write = os.openpty() if terminal else os.pipe()
    environment = {name: value for name, value in os.environ.items() if name != "NO_COLOR"} | variables
    argv = [sys.executable, "-m", "experimento", "report", str(folder)]
    process = forks.Fork(argv, cwd=ROOT, env=environment | {"TERM": "xterm"}, stdout=write, stderr=sys.__stderr__)
    os.close(write)
    shown = b""
    with suppress(OSError):  # how a terminal says that nobody writes any more
        while chunk := os.read(read, 65_536):
            shown += chunk
    process.wait()
    os.close(read)
    return shown.decode()


def test_the_verdict_is_coloured_only_on_a_terminal_that_allows_colour(folder: Path) -> None:
    assert "Veredicto: \x1b[32m\x1b[1mCumple\x1b[0m" in typed(folder, terminal=True)
    assert "\x1b" not in typed(folder, terminal=False)
    assert "\x1b" not in typed(folder, terminal=True, NO_COLOR="1")


@pytest.mark.parametrize(
    ("requirement", "colour"), [("end_to_end_p50<1ms", "red"), ("service>=99.9%", "yellow"), ("lost==0", "green")]
)
def test_each_requirement_has_the_colour_of_its_verdict(folder: Path, requirement: str, colour: str) -> None:
    report(folder, "--require", requirement)
    summary = json.loads((folder / SUMMARY).read_text(encoding="utf-8"))
    shown = render_text(summary, lambda text, name: f"<{name}>{text}</{name}>")
    assert re.search(rf"<{colour}>[✓✕≈] {requirement}: [a-z ]+ · observado: [^<]+</{colour}>\n", shown)


def report(*arguments: str | Path) -> Result:
    return call(cli_report.command, *arguments)


def compare(*arguments: str | Path) -> Result:
    return call(cli_compare.command, *arguments)


def call(command: object, *arguments: str | Path) -> Result:
    """Call a command as `python -m experimento` does; errors are raised, the exit code is what it returns."""
    return CliRunner().invoke(
        command,  # type: ignore[arg-type]
        [str(argument) for argument in arguments],
        standalone_mode=False,
        catch_exceptions=False,
    )


def test_report_judges_a_run_again_and_rewrites_its_summary_and_page(folder: Path) -> None:
    found = report(folder)
    assert found.return_value is Exit.MET
    assert "Veredicto: Cumple" in found.output
    summary = json.loads((folder / SUMMARY).read_text(encoding="utf-8"))
    assert summary["verdict"] == "met"
    assert (folder / "report.html").read_text(encoding="utf-8").startswith("<!doctype html>")


def test_report_defaults_to_the_latest_run_in_runs_dir(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "latest").symlink_to(folder.name)
    monkeypatch.setenv("RUNS_DIR", str(tmp_path))
    assert report().output == report(folder).output != ""


@pytest.mark.parametrize(
    ("requirement", "code"),
    [("service>=99.9%", Exit.INCONCLUSIVE), ("end_to_end_p50<1ms", Exit.NOT_MET), ("end_to_end_p99<1s", Exit.MET)],
)
def test_other_requirements_give_other_verdicts(folder: Path, requirement: str, code: Exit) -> None:
    assert report(folder, "--require", requirement).return_value is code


def test_report_defaults_to_the_requirements_stored_with_the_run(folder: Path) -> None:
    plan = records.read_plan(folder)
    records.write_document(folder / records.PLAN, {**plan, "requirements": ["end_to_end_p50<1ms"]})
    assert report(folder).return_value is Exit.NOT_MET


def test_report_uses_the_runs_declared_outage_unless_the_option_overrides_it(folder: Path) -> None:
    assert report(folder, "--outage", "2").return_value is Exit.INCONCLUSIVE
    plan = records.read_plan(folder)
    records.write_document(folder / records.PLAN, {**plan, "outage": "10ms"})
    found = report(folder)
    assert found.return_value is Exit.INCONCLUSIVE
    assert (
        "Si pueden fallar 2 peticiones seguidas, decidir pide al menos 738 peticiones, 4 s a este ritmo" in found.output
    )
    assert report(folder, "--outage", "1").return_value is Exit.MET
    with pytest.raises(ConfigurationError, match="corte «0»"):
        report(folder, "--outage", "0")


def test_broken_accounting_overrides_the_verdict(folder: Path) -> None:
    path = folder / run_folder.RECONCILIATION
    found = json.loads(path.read_text(encoding="utf-8"))
    found["duplicated"]["count"] = 1
    path.write_text(json.dumps(found), encoding="utf-8")
    result = report(folder)
    assert result.return_value is Exit.BROKEN
    assert "La contabilidad no cuadra" in result.output


@pytest.mark.parametrize(
    ("form", "start"),
    [("junit", "<?xml"), ("csv", "section,"), ("markdown", "## Cumple"), ("html", "<!doctype"), ("text", "Peticiones")],
)
def test_each_format_is_written_to_stdout_or_to_a_file(folder: Path, tmp_path: Path, form: str, start: str) -> None:
    assert report(folder, "--format", form).output.startswith(start)
    out = tmp_path / "informe"
    assert report(folder, "--format", form, "--out", out).output == ""
    assert out.read_text(encoding="utf-8").startswith(start)


def test_a_wrong_requirement_folder_or_file_is_named(folder: Path, tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="«p99<5»"):
        report(folder, "--require", "p99<5")
    with pytest.raises(UnreadableRun, match="no existe esa carpeta"):
        report(tmp_path / "nada")
    with pytest.raises(ReportUnwritable, match="no se puede escribir"):
        report(folder, "--out", tmp_path / "no" / "existe.txt")


@pytest.mark.parametrize(
    "name", [records.PLAN, run_folder.RECONCILIATION, trails.TRAILS, records.RECORDS, events.EVENTS]
)
@pytest.mark.parametrize(
    "damage",
    [
        lambda path: path.write_text("[1]\n"),
        lambda path: path.write_text('{"id": ' + "[" * 100_000 + "\n"),
        lambda path: path.write_bytes(b'{"id": "\xff"}\n'),
        lambda path: (path.unlink(), path.mkdir()),
        lambda path: path.rename(path.with_name("theirs")).with_name(path.name).symlink_to("theirs"),
    ],
    ids=["no object", "bottomless", "no UTF-8", "a directory", "a link"],
)
def test_a_damaged_file_of_a_run_is_named(folder: Path, name: str, damage: Callable[[Path], object]) -> None:
    damage(folder / name)
    for command in (report, lambda run: compare(run, run)):
        with pytest.raises(UnreadableRun, match=f"{name}(: (no es|es un|anida)|, línea 1: no es)"):
            command(folder)


@pytest.mark.parametrize(
    ("file", "name", "value"),
    [
        (records.PLAN, "requirements", 5),
        (records.PLAN, "requirements", [5]),
        (records.PLAN, "warnings", {"x": 1}),
        (records.PLAN, "model", []),
        (records.PLAN, "threads", "100"),
        (records.PLAN, "pause", float("nan")),
        (records.PLAN, "pause", True),
        (records.PLAN, "rate", "10"),
        (records.PLAN, "deadline", None),
        (records.PLAN, "planned", 10**400),
        (records.PLAN, "receptor_availability", "0.9"),
        (run_folder.RECONCILIATION, "accepted", "1"),
        (run_folder.RECONCILIATION, "lost_checks", [1]),
        (run_folder.RECONCILIATION, "lost", 5),
        (run_folder.RECONCILIATION, "lost", {"count": [], "samples": []}),
        (run_folder.RECONCILIATION, "lost", {"count": 1, "samples": {"id": "x"}}),
        (run_folder.RECONCILIATION, "lost", {"count": 1, "samples": [5]}),
        (run_folder.RECONCILIATION, "lost", {"count": 1, "samples": [{"id": {}, "hop": 1}]}),
        (run_folder.RECONCILIATION, "lost", {"count": 1, "samples": [{"id": "x", "hop": "2"}]}),
    ],
)
def test_an_invalid_value_in_a_run_file_is_named(folder: Path, file: str, name: str, value: object) -> None:
    document = json.loads((folder / file).read_text(encoding="utf-8"))
    records.write_document(folder / file, {**document, name: value})
    with pytest.raises(UnreadableRun, match=rf"{file}: el valor de «(\w+)» no es válido"):
        report(folder)


def test_a_finding_with_an_unknown_hop_does_not_crash_the_report(folder: Path) -> None:
    found = json.loads((folder / run_folder.RECONCILIATION).read_text(encoding="utf-8"))
    found["lost"] = {"count": 1, "samples": [{"id": "x", "hop": 9}]}
    records.write_document(folder / run_folder.RECONCILIATION, found)
    assert report(folder, "--format", "html").return_value is Exit.BROKEN


@pytest.mark.parametrize(
    "line",
    [
        '{"id": "0190b6c0-0000-',
        '{"id": "x", "status": 1, "trail": [1, 2]}',
        '{"id": "x", "status": 7, "trail": [1, 2, 3, 4, 5]}',
    ],
)
def test_a_malformed_trail_is_reported_with_its_line_number(folder: Path, line: str) -> None:
    with (folder / trails.TRAILS).open("a") as file:
        file.write(line)
    with pytest.raises(UnreadableRun, match=r"trails\.jsonl, línea 501: no es un recorrido"):
        report(folder)


def test_an_unwritable_summary_raises_report_unwritable(folder: Path) -> None:
    (folder / SUMMARY).mkdir()
    with pytest.raises(ReportUnwritable, match="no se puede escribir en ella"):
        report(folder)


@pytest.mark.parametrize(("slowness", "state"), [(1.6, "inconclusive"), (0.6, "met")])
def test_the_page_of_runs_that_all_pass_is_not_green_if_they_got_slower(tmp_path, slowness, state):
    for side, factor in (("before", 1.0), ("after", slowness)):
        for number in range(3):
            run = make_run(600, seed=number + 7, slowness=factor * (1 + number / 100))
            write_run(run, tmp_path / side / str(number))

    page = compare(tmp_path / "before", tmp_path / "after", "--format", "html").output

    assert "Antes: cumple. Después: cumple." in page
    assert f'class="verdict" data-state="{state}"' in page


def test_compare_accepts_two_groups_of_runs_or_two_folders(tmp_path: Path) -> None:
    for side, slowness in (("antes", 1.0), ("despues", 1.6)):
        for number in range(3):
            run = make_run(300, seed=number + 7, slowness=slowness * (1 + number / 100))
            write_run(run, tmp_path / side / str(number))
    before, after = (sorted((tmp_path / side).iterdir()) for side in ("antes", "despues"))
    assert compare(*before, "--", *after).return_value is Exit.NOT_MET
    assert compare(*after, "--", *before).return_value is Exit.MET  # better is no failure
    with pytest.raises(click.UsageError, match="Ponga --anyway antes de"):
        compare(*before, "--", *after, "--anyway")
    found = compare(tmp_path / "antes", tmp_path / "despues")
    assert found.return_value is Exit.NOT_MET
    assert "Empeora: " in found.output
    for few in ((*before, *after), (*before[:2], "--", *after[:2])):
        with pytest.raises(click.UsageError, match="lado"):
            compare(*few)


def test_a_run_with_no_served_requests_is_never_reported_as_unchanged(tmp_path: Path) -> None:
    before = [write_run(make_run(200, seed=n), tmp_path / f"a{n}") for n in range(3)]
    after = [write_run(make_run(200, seed=n), tmp_path / f"b{n}") for n in range(3, 5)]
    refused = write_run(make_run(200, fails=lambda _: True), tmp_path / "refused")
    nobody = write_run(make_run(0), tmp_path / "nobody")
    assert compare(*before, "--", *after, refused).return_value in (Exit.NOT_MET, Exit.INCONCLUSIVE)
    assert compare(*before, "--", *after, nobody).return_value is Exit.INCONCLUSIVE
    assert compare(before[0], nobody).return_value is Exit.INCONCLUSIVE


def test_runs_under_different_loads_are_not_compared_unless_asked_for(tmp_path: Path) -> None:
    closed = write_run(make_run(500, model="closed", threads=100, pause=1.0, deadline=30.0), tmp_path / "cerrada")
    again = write_run(make_run(900, model="closed", threads=100, pause=1.0, deadline=30.0), tmp_path / "más-larga")
    opened = write_run(make_run(500, seed=2, model="open", rate=200.0, deadline=30.0), tmp_path / "abierta")
    earlier = write_run(make_run(500, model="closed", threads=100, pause=1), tmp_path / "de-antes")  # no deadline named
    assert compare(closed, again).return_value is not Exit.INCOMPARABLE
    assert compare(earlier, closed).return_value is not Exit.INCOMPARABLE
    found = compare(closed, opened)
    assert found.return_value is Exit.INCOMPARABLE
    assert "modelo cerrado ≠ abierto; hilos 100 ≠ —; pausa (s) 1 ≠ —; ritmo (por s) — ≠ 200." in found.output
    assert "--anyway" in found.output
    assert "Sin cambio" not in found.output
    assert compare(closed, opened, "--anyway").return_value in (Exit.MET, Exit.INCONCLUSIVE)


def test_runs_of_two_systems_are_not_compared(tmp_path: Path) -> None:
    store = {"experiment": "store", "request": "POST /orders"}
    before = write_run(make_run(500, **store), tmp_path / "before")
    same = write_run(make_run(500, seed=2, **store, maintenance=[[0.5, 1]]), tmp_path / "same")
    other = write_run(make_run(500, **(store | {"experiment": "courses"})), tmp_path / "other")
    own = write_run(make_run(500), tmp_path / "own")
    assert "la misma carga: sistema store ≠ courses." in compare(before, other).output
    assert "la misma carga: sistema store ≠ —; petición POST /orders ≠ —." in compare(before, own).output
    assert "la misma carga: mantenimiento (s) — ≠ 0,5 - 1." in compare(before, same).output


MADE_WITH = {
    "of": "suite",
    "machine": {"system": "Linux 6.1 x86_64", "cpu": "EPYC", "cores": 2, "memory": 8 << 30},
    "clock": {"source": "tsc", "call": "clock_gettime(CLOCK_REALTIME)", "resolution": 1e-09},
    "versions": {"python": "3.11.7", "celery": "5.7.0", "broker": "valkey 8.1.1"},
    "commit": "61186f9" + "0" * 33,
    "changes": None,
    "settings": {"MONITOR_PORT": "8080"},
}


@pytest.mark.parametrize(
    ("changes", "aspect", "said"),
    [
        (
            {"settings": {"MONITOR_MAX_IN_FLIGHT": "60"}},
            "ajustes",
            "No se hicieron con los mismos ajustes: MONITOR_MAX_IN_FLIGHT por omisión ≠ 60.",
        ),
        ({"changes": "ab12cd34"}, "código", "versión 61186f900000 ≠ 61186f900000, con cambios sin registrar"),
        (
            {"versions": {"python": "3.11.7", "celery": "5.6.1", "broker": None}},
            "código",
            "el mismo código: celery 5.7.0 ≠ 5.6.1.",
        ),
        (
            {"machine": {**MADE_WITH["machine"], "cores": 8}},  # type: ignore[dict-item]
            "máquina",
            "No se hicieron en la misma máquina: núcleos 2 ≠ 8.",
        ),
    ],
)
def test_runs_under_different_conditions_are_compared_only_with_the_changed_option(
    tmp_path: Path, changes: dict[str, object], aspect: str, said: str
) -> None:
    before = write_run(make_run(500, made_with=MADE_WITH), tmp_path / "antes")
    after = write_run(make_run(500, seed=2, made_with={**MADE_WITH, **changes}), tmp_path / "después")
    found = compare(before, after)
    assert found.return_value is Exit.INCOMPARABLE
    assert said in found.output
    assert f"--changed {aspect}." in found.output
    allowed = compare(before, after, "--changed", aspect)
    assert allowed.return_value is not Exit.INCOMPARABLE
    assert said in allowed.output
    assert compare(before, after, "--changed", "carga").return_value is Exit.INCOMPARABLE


def test_a_run_that_was_reconciled_is_not_compared_with_one_that_was_not(tmp_path: Path) -> None:
    """A reconciled run counts answered requests, and an unreconciled run counts accepted ones."""
    run = make_run(500, made_with=MADE_WITH)
    before = write_run(replace(run, reconciliation=None, trails={}), tmp_path / "antes")
    found = compare(before, write_run(run, tmp_path / "después"))
    assert found.return_value is Exit.INCOMPARABLE
    assert "conciliada no ≠ sí" in found.output


def test_comparing_a_folder_of_runs_names_the_commit_of_a_regression(tmp_path: Path) -> None:
    """The runs are an hour apart, each with its own commit. Their names are not in chronological order."""
    for number in range(14):
        run = make_run(
            100,
            seed=number,
            start=START + number * 3_600_000_000,
            slowness=(1 + number % 3 / 100) * (1.5 if number >= 7 else 1),
            threads=50 if number == 2 else 100,
            made_with={
                **MADE_WITH,
                "commit": f"{number:x}" * 40,
                "machine": {"cores": 64} if number == 9 else MADE_WITH["machine"],
            },
        )
        write_run(run, tmp_path / f"run-{99 - number}")
    found = compare(tmp_path)
    assert found.return_value is Exit.NOT_MET
    assert "Fuera de la comparación: run-97. No llevaron la misma carga que la última." in found.output
    assert "Fuera de la comparación: run-90. No se hicieron en la misma máquina que la última." in found.output
    assert found.output.splitlines()[-1].startswith("Desde el commit 777777777777, el p50 de extremo a extremo es un ")
    out = tmp_path / "cambio.md"
    assert compare(tmp_path, "--format", "markdown", "--out", out).return_value is Exit.NOT_MET
    assert out.read_text(encoding="utf-8").startswith("## Desde el commit 777777777777, ")
    shutil.rmtree(tmp_path / "run-86")
    for number in range(8, 13):
        shutil.rmtree(tmp_path / f"run-{99 - number}")
    few = compare(tmp_path)
    assert few.return_value is Exit.INCOMPARABLE
    assert "Hacen falta al menos 8 ejecuciones comparables, y hay 7." in few.output


def test_ports_paths_and_metadata_missing_from_old_runs_do_not_prevent_a_comparison(tmp_path: Path) -> None:
    before = write_run(make_run(500, made_with=MADE_WITH), tmp_path / "antes")
    places = {"MONITOR_PORT": "9090", "VAR_DIR": "/var/other", "RUNS_DIR": "/runs"}
    elsewhere = {**MADE_WITH, "settings": places, "clock": {}}
    after = write_run(make_run(500, seed=2, made_with=elsewhere), tmp_path / "después")
    earlier = write_run(make_run(500, seed=3), tmp_path / "de-antes")
    assert compare(before, after).return_value is not Exit.INCOMPARABLE
    found = compare(before, earlier)
    assert found.return_value is not Exit.INCOMPARABLE
    assert (
        "Sin comprobar, porque no consta del todo: ajustes (de-antes); código (de-antes); máquina (de-antes)."
        in found.output
    )


def test_two_runs_are_compared(folder: Path, tmp_path: Path) -> None:
    same = [write_run(make_run(1_500, seed=seed), tmp_path / f"igual-{seed}") for seed in (1, 2)]
    slower = write_run(make_run(500, seed=3, slowness=2), tmp_path / "lento")
    found = compare(*same)
    assert found.return_value is Exit.MET
    assert found.output.splitlines()[-1].startswith("Ningún cambio demostrado")
    assert compare(folder, same[1]).return_value is Exit.INCONCLUSIVE  # 500 requests give the p99 no interval
    outage = write_run(make_run(500, seed=4, fails=lambda number: 100 <= number < 300), tmp_path / "corte")
    told = compare(folder, outage)
    assert (told.return_value, "por falta de datos: Disponibilidad del servicio" in told.output) == (
        Exit.INCONCLUSIVE,
        True,
    )
    assert compare(folder, slower).return_value is Exit.INCONCLUSIVE  # they differ; two runs cannot say "worse"
    out = tmp_path / "cambio.md"
    assert compare(folder, slower, "--format", "markdown", "--out", out).stdout == ""
    assert out.read_text(encoding="utf-8").startswith("## Difiere más de lo que explica el muestreo: B es más lento")


def test_denied_or_abandoned_runs_are_not_mistaken_for_a_failing_service(folder: Path, tmp_path: Path) -> None:
    run = make_run(500, seed=2)
    turned_away = [each._replace(id=None, outcome=RequestOutcome.REFUSED, code=401) for each in run.records]
    denied = write_run(replace(run, records=turned_away), tmp_path / "sin-entrar")
    with pytest.raises(AccessDenied):
        compare(denied, folder)
    abandoned = write_run(make_run(500, seed=3, abandoned=True), tmp_path / "abandonada")
    found = compare(folder, abandoned)
    assert found.return_value is Exit.INCONCLUSIVE
    assert "faltan las peticiones en curso: abandonada." in found.output
    told = compare(tmp_path).output
    assert "Fuera de la comparación: abandonada, sin-entrar. Nadie preguntó" in told


def test_comparing_a_single_run_is_a_usage_error(folder: Path, tmp_path: Path) -> None:
    for path in (folder, tmp_path):
        with pytest.raises(click.UsageError, match="no hay dos ejecuciones que comparar"):
            compare(path)


def test_a_comparison_of_another_system_uses_its_request_and_hop_names(tmp_path: Path) -> None:
    runs = [
        write_run(make_run(500, seed=seed, experiment="shop", request="POST /orders"), tmp_path / str(seed))
        for seed in range(8)
    ]
    found = compare(*runs[:2]).output
    assert "POST /orders, p50" in found
    assert "Hasta «relayed», p50" in found
    assert "receptor" not in found
    assert "receptor" not in compare(tmp_path).output


def test_the_conclusion_of_a_comparison_is_coloured(folder: Path, tmp_path: Path) -> None:
    other = write_run(make_run(500, name="otra", slowness=30), tmp_path / "otra")
    figures = compare_figures(measure_run(run_folder.read_run(folder)), measure_run(run_folder.read_run(other)))
    shown = comparison_report.render_text("a", "b", figures, lambda text, name: f"<{name}>{text}")
    assert "\n<yellow>Difiere" in shown
    same = compare_figures(*[measure_run(make_run(1_500))] * 2)
    assert "\n<green>" in comparison_report.render_text("a", "a", same, lambda text, name: f"<{name}>{text}")


@pytest.mark.parametrize(
    ("name", "options", "advice"),
    [
        ("informe.pdf", [], "informe.html, abra"),
        ("informe.DOCX", [], "informe.html, abra"),
        ("informe.png", ["--format", "html"], "informe.html, abra"),
        ("informe.xlsx", [], "informe.csv"),
        ("informe.htm", [], "--format html"),
        ("informe.yaml", [], "Formatos disponibles"),
        ("informe.htm", ["--format", "html"], None),
        *((name, [], None) for name in ("informe", "informe.txt", "informe.MD", "informe-1.6")),
    ],
)
def test_an_extension_of_another_format_gets_a_warning(folder, tmp_path, name, options, advice):
    result = report(folder, "--out", tmp_path / name, *options)
    assert result.return_value == json.loads((folder / SUMMARY).read_text("utf-8"))["exit"]
    assert (tmp_path / name).read_text("utf-8")
    assert advice in result.stderr if advice else not result.stderr


def test_a_diagnosis_and_a_comparison_advise_only_formats_that_they_have(folder, tmp_path):
    diagnosis = report(ROOT / "tests/fixtures/b4398b67/replay", "--out", tmp_path / "a.xlsx")
    assert "disponibles: text, html, markdown, junit, json." in diagnosis.stderr
    other = write_run(make_run(500, name="other"), tmp_path / "other")
    comparison = CliRunner().invoke(cli_compare.command, [str(folder), str(other), "--out", str(tmp_path / "a.xlsx")])
    assert "disponibles: text, markdown, json, html." in comparison.stderr


@pytest.mark.parametrize(
    ("name", "has_ids"), [("records.jsonl", True), ("records 2.jsonl", True), ("records 2.jsonl", False)]
)
def test_copied_records_are_no_further_evidence(tmp_path, name, has_ids):
    folder = write_run(make_run(15), tmp_path / "copied")
    lines = [record._replace(id=record.id if has_ids else None).to_line() for record in read_records(folder)]
    (folder / "records.jsonl").write_text("".join(lines))
    with (folder / name).open("a") as file:
        file.writelines(lines)
    with pytest.raises(UnreadableRun, match="repite peticiones"):
        read_records(folder)
