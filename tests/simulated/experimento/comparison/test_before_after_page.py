"""The page that `compare` writes, and the command that a run suggests for it."""

import json
import re
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from markupsafe import Markup

from comun.messages import Status
from experimento.cli import report
from experimento.cli.compare import command
from experimento.comparison.suggestion import suggest_comparison
from experimento.exits import Exit
from experimento.judgement.summary import summarize
from experimento.reports.run_report import list_brief_lines
from experimento.reports.timeline_plot import build_timelines
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from tests.support.made_run import START, make_run, reconcile, write_run

SHIPPED: dict[str, Any] = {"code": "aaaa", "settings": {}, "services": {}, "edits": []}
EDITED = {**SHIPPED, "code": "bbbb", "edits": [{"file": "monitor/tasks.py", "diff": "+retry(a<b>c, 'trompeta')"}]}


def compare(*words: object) -> Result:
    return CliRunner().invoke(command, list(map(str, words)), standalone_mode=False, catch_exceptions=False)


def read_page(folder: Path) -> str:
    return Markup(re.split("</?main>", (folder / "compare.html").read_text(encoding="utf-8"))[1]).striptags()  # noqa: S704


def show(tmp_path: Path, before: Run, after: Run) -> str:
    compare(write_run(before, tmp_path / "a"), write_run(after, tmp_path / "b"), "--anyway")
    return read_page(tmp_path / "b")


def write_finished(folder: Path, **plan: Any) -> Path:
    write_run(make_run(60, **{"made_with": SHIPPED, **plan}), folder)
    (folder / "summary.json").touch()
    return folder


def write_faults(folder: Path, names: list[str], made_with: object = SHIPPED, **row: Any) -> Path:
    for name in names:
        write_finished(folder / name / "run", made_with=made_with, requirements=["lost==0"])
        (folder / name / "folder").touch()
    rows = [{"fault": name, "exit": 0, "injected": START, "undone": START + 9_000, **row} for name in names]
    (folder / "faults.json").write_text(json.dumps({"faults": rows}))
    return folder


@pytest.mark.parametrize("form", ["text", "html", "markdown", "json"])
def test_the_edit_and_the_error_of_an_earlier_release_are_masked(tmp_path: Path, form: str) -> None:
    problems = ["El receptor de call center falla en receptor_de_callcenter/tasks.py:21: ValueError: no trompeta"]
    before = write_finished(tmp_path / "a")
    after = write_finished(tmp_path / "b", made_with=EDITED, problems=problems)
    reported = CliRunner().invoke(report.command, [str(after), "--format", form], standalone_mode=False).output
    assert "ValueError" in reported
    compared = compare(before, after, "--anyway", "--format", form).output
    pages = [path.read_text("utf-8") for path in (*after.glob("*.html"), after / "summary.json")]
    assert "trompeta" not in "".join([reported, compared, *pages])


def test_one_run_a_side_gives_the_verdicts_the_counts_and_the_edit(tmp_path: Path) -> None:
    before = make_run(400, requirements=["reported>=97%"], made_with=SHIPPED)
    after = make_run(400, available=1, requirements=["reported>=97%"], made_with=EDITED, surplus_checks=44)
    available = sum(trail.status is Status.AVAILABLE for trail in before.trails.values())
    page = show(tmp_path, before, after)
    assert page.startswith("Antes: no cumple. Después: cumple.")
    assert f"({available} de 400) antes y 100 % (400 de 400) después" in page
    assert "Qué cambió: el código de monitor/tasks.py." in page
    assert "retry(a<b>c, '***')" in page
    assert re.search("otros clientes ?0 ?44", page)


VOTER = "examples/voting/voter.py"
UNRECORDED_VOTING = {**EDITED, "settings": {"RECEPTOR_MODEL": "python:examples.voting.voter:vote"}}
VOTING = {**UNRECORDED_VOTING, "named_files": {VOTER: "1111"}}


def test_an_edit_of_a_file_that_both_runs_name_is_a_change_of_code(tmp_path: Path) -> None:
    before = write_finished(tmp_path / "a", made_with=VOTING)
    after = write_finished(tmp_path / "b", made_with={**VOTING, "named_files": {VOTER: "2222"}})
    assert compare(before, after).return_value is Exit.INCOMPARABLE
    compare(before, after, "--changed", "code")
    page = read_page(after)
    assert f"Qué cambió: el código de {VOTER}." in page
    assert VOTER not in page.partition("Igual antes y después")[2].partition("Ajustes cambiados")[0]


def test_a_file_that_only_one_run_names_is_no_change_of_code(tmp_path: Path) -> None:
    before = write_finished(tmp_path / "a", made_with={**EDITED, "named_files": {}})
    after = write_finished(tmp_path / "b", made_with=VOTING)
    assert compare(before, after, "--changed", "settings").return_value is not Exit.INCOMPARABLE


def test_code_that_was_not_recorded_is_called_neither_original_nor_unchanged(tmp_path: Path) -> None:
    run = make_run(60, made_with={**UNRECORDED_VOTING, "edits": []})
    page = show(tmp_path, run, run)
    assert "no consta ningún cambio en el sistema. Sin comparar, porque no se anotó: el código que se ejecutó" in page
    assert "Código de los roles: el original" in page
    assert "el original de la suite" not in page


def test_a_file_that_git_ignores_is_named_on_the_page(tmp_path: Path) -> None:
    edits = [{"file": "secretos.py", "diff": "", "digest": "1111", "is_ignored": True}]
    page = show(tmp_path, make_run(60, made_with=SHIPPED), make_run(60, made_with={**EDITED, "edits": edits}))
    assert re.search(r"secretos\.py ?Git ignora este archivo", page)


def test_a_share_that_rose_by_dropping_answers_is_exposed(tmp_path: Path) -> None:
    run = make_run(200)
    dropped = {
        key: Trail(Status.UNANSWERED, (None,) * 5)
        for key, trail in run.trails.items()
        if trail.status is Status.UNAVAILABLE
    }
    trails = {**run.trails, **dropped}
    page = show(tmp_path, run, replace(run, trails=trails, reconciliation=reconcile(trails)))
    assert re.search(rf"sin respuesta pasan de 0 % \(0 de 200\) a [\d,]+ % \({len(dropped)} de 200\)", page)


def test_one_broken_run_among_three_takes_the_headline(tmp_path: Path) -> None:
    for number in range(3):
        run = make_run(60, seed=number)
        write_run(run, tmp_path / "a" / f"a{number}")
        findings = reconcile(dict(run.trails), altered=7 * (number == 1))
        write_run(replace(run, reconciliation=findings), tmp_path / "b" / f"b{number}")
    assert "la contabilidad de b1 no cuadra" in compare(tmp_path / "a", tmp_path / "b").stderr
    assert re.search(r"Después: la contabilidad no cuadra\..*\(b1\).*alteradas 7", read_page(tmp_path / "b"))


def test_a_requirement_of_one_side_is_judged_on_both(tmp_path: Path) -> None:
    page = show(tmp_path, make_run(200, available=0.5), make_run(200, requirements=["reported>=80%"]))
    assert re.search(r"reported>=80% ?no cumple · [\d,]+ % \(no se le exigió\)", page)
    assert page.startswith("No se exigió lo mismo")


def test_both_timelines_have_one_scale() -> None:
    fast, slow = build_timelines([(make_run(201, gap=5_000), None), (make_run(201, gap=10_000), None)])
    heights = [[dict(chart["columns"][slot][1])["served"] for slot in (0, -1)] for chart in (fast, slow)]
    assert heights == [[100, 0], [50, 50]]


def test_an_unwritable_page_changes_neither_stdout_nor_the_exit_code(tmp_path: Path) -> None:
    before, after = write_finished(tmp_path / "a"), write_finished(tmp_path / "b")
    written = compare(before, after)
    (after / "compare.html").unlink()
    (after / "compare.html").mkdir()
    refused = compare(before, after)
    assert (refused.return_value, refused.stdout) == (written.return_value, written.stdout)
    assert "no se pudo escribir" in refused.stderr


def test_faults_are_paired_by_name_and_keep_their_own_verdict(tmp_path: Path) -> None:
    before = write_faults(tmp_path / "a", ["kill", "pause"], exit=1, shortfalls=["recovery"])
    after = write_faults(tmp_path / "b", ["pause", "kill", "cut"])
    assert compare(before, after).return_value is Exit.INCONCLUSIVE
    assert re.match(r"Antes: no cumple. Después: cumple.*algún lado: cut.*tarda demasiado", read_page(after))
    assert json.loads(compare(before, after, "--format", "json").stdout)["faults"]["kill"]["a"] == "kill/run"
    assert compare(before, write_finished(tmp_path / "load")).return_value is Exit.INCOMPARABLE


@pytest.mark.parametrize(
    ("change", "aspects"),
    [
        ({"made_with": EDITED}, ["code"]),
        ({"made_with": {**SHIPPED, "services": {"spare": "celery worker"}}}, ["settings"]),
        ({"made_with": {**SHIPPED, "settings": {"CHECK_DEADLINE": "2"}}, "deadline": 2}, ["load", "settings"]),
    ],
)
def test_the_suggested_command_works_as_pasted(tmp_path: Path, change: dict[str, Any], aspects: list[str]) -> None:
    runs = tmp_path / "my runs"
    write_finished(runs / "1-1-older")
    before = write_finished(runs / "1-2-load")
    write_finished(runs / "1-3-other-load", threads=5)
    write_finished(runs / "1-4-interrupted", interrupted=True)
    write_faults(runs / "1-5-faults", ["kill"])
    (write_finished(runs / "1-6-damaged") / "run.json").write_text("{")
    after = write_finished(runs / "1-7-load", **change)
    words = shlex.split(suggest_comparison(after).partition(" compare ")[2])
    assert (words[:2], words[3::2]) == ([str(before), str(after)], aspects)
    assert compare(before, after).return_value is Exit.INCOMPARABLE
    assert compare(*words).return_value is Exit.INCONCLUSIVE  # compared, with too few requests for a p99
    assert not suggest_comparison(before)


def test_a_fault_is_suggested_with_the_last_run_of_the_same_faults(tmp_path: Path) -> None:
    write_faults(tmp_path / "1-1-faults", ["kill"])
    write_faults(tmp_path / "1-2-faults", ["pause"])
    assert "1-1-faults" in suggest_comparison(write_faults(tmp_path / "1-3-faults", ["kill"], EDITED))


def test_what_an_earlier_release_did_not_record_is_no_difference(tmp_path: Path) -> None:
    old = write_finished(tmp_path / "a", made_with={"settings": {}})
    new = write_finished(tmp_path / "b", made_with={**EDITED, "services": {"spare": "celery worker"}})
    assert compare(old, new).return_value is Exit.INCONCLUSIVE  # and not INCOMPARABLE


def test_a_longer_time_to_recover_is_not_shown_as_a_gain(tmp_path: Path) -> None:
    before = write_faults(tmp_path / "a", ["kill"], exit=1, shortfalls=["recovery"], recovers=1)
    assert "No se exigió lo mismo" in compare(before, write_faults(tmp_path / "b", ["kill"], recovers=2)).stderr


def test_a_pass_with_fewer_good_answers_gets_an_alarm(tmp_path: Path) -> None:
    assert "terminan bien menos peticiones" in show(tmp_path, make_run(400), make_run(400, available=0.3))


def test_a_second_attempt_is_also_compared_with_the_original_code(tmp_path: Path) -> None:
    write_finished(tmp_path / "1-1-original")
    write_finished(tmp_path / "1-2-attempt", made_with=EDITED)
    lines = suggest_comparison(write_finished(tmp_path / "1-3-fix", made_with={**EDITED, "code": "c"})).splitlines()
    assert "1-2-attempt" in lines[1]
    assert "1-1-original" in lines[3]


def test_the_short_report_names_an_edit_that_was_not_loaded() -> None:
    run = make_run(60, made_with={**SHIPPED, "unloaded_files": ["monitor/tasks.py"]})
    assert "monitor/tasks.py" in " ".join(list_brief_lines(summarize(run, [])))


def test_an_edit_of_only_the_experiment_file_is_no_change_of_the_system(tmp_path: Path) -> None:
    def write(name: str, start: str, **made_with: str) -> Path:
        entries = [{"key": "process.start", "item": "worker", "value": start}]
        return write_finished(tmp_path / name, experiment_file=entries, made_with={**SHIPPED, **made_with})

    write("1-1-load", "celery worker", commit="c0ffee")
    assert not suggest_comparison(write("1-2-load", "celery worker", commit="c0ffee", changes="a comment"))
    suggestion = suggest_comparison(write("1-3-load", "./worker.sh", commit="c0ffee", changes="the key"))
    assert suggestion.startswith("Desde la última prueba como esta cambió: start del proceso «worker».")


def test_the_suggestion_names_the_files_that_changed(tmp_path):
    def write(name, **digests):
        files = {
            "digests": {"app.py": "1", "plot.sh": "1", "other.toml": "1"} | digests,
            "left_out": [],
            "is_cut": False,
        }
        return write_finished(tmp_path / name, experiment="shop", system_files=files)

    write("1-1-load")
    suggestion = suggest_comparison(write("1-2-load", **{"plot.sh": "2", "other.toml": "2"}))

    assert suggestion.startswith("Desde la última prueba como esta cambió: other.toml, plot.sh.")


def test_the_page_says_that_a_share_fell_and_has_the_conclusion_of_the_terminal(tmp_path):
    before = make_run(100, available=1, fails=lambda number: number < 24)
    after = make_run(100, available=1, fails=lambda number: number < 50)

    page = show(tmp_path, before, after)
    conclusion = json.loads(compare(tmp_path / "a", tmp_path / "b", "--format", "json").stdout)["conclusion"]

    assert "La cifra empeora, pero eso no está demostrado" in page
    assert "Disponibilidad del servicio (baja de 76\u202f% a 50\u202f%)" in conclusion
    assert " ".join(conclusion.split()) in page


def test_two_copies_of_a_system_without_a_name_are_comparable(tmp_path: Path) -> None:
    entries = [{"key": "put.url", "value": "http://127.0.0.1:8000/"}]
    runs = [write_finished(tmp_path / name, experiment=name, experiment_file=entries) for name in ("before", "after")]
    assert compare(*runs).return_value is Exit.INCONCLUSIVE  # and not INCOMPARABLE
