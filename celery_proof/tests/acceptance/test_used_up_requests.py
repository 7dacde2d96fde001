"""Proofs of requests that work only once, checked against the rows that the application imported."""

import re

import pytest

from celery_proof.diagnosis.harms import list_harms
from celery_proof.tests.support.crashed import crashed_app
from celery_proof.tests.support.shops.used_up import (
    GUARDS,
    TRACES,
    UNNAMED_TRACES,
    Draw,
    Uploads,
    draw_application,
    draw_traced_application,
)
from experimento.causes.catalogue import Diagnosis
from experimento.exits import Exit
from tests.support import forks

HIGH = ("--severity", "high")
recorded = pytest.mark.recorded
WITH_BACKEND = Draw("exists", has_backend=True, has_lock=False, is_periodic=False)
DRAWS = {
    **{str(seed): draw_application(seed) for seed in range(12)},
    **{f"traced_{seed}": draw_traced_application(seed) for seed in range(len(TRACES))},
    **{guard: WITH_BACKEND._replace(store=guard) for guard in GUARDS},
}
GUESSES = {
    "audit_row": ["sql audit_events"],
    "stamp_file": ["file heartbeat"],
    "progress": ["redis SET progress:*"],
}


@pytest.fixture
def app(tmp_path, request):
    with crashed_app(tmp_path) as app:
        yield app.use_recording(request)


def run_command(app, *words):
    return forks.run(app.make_command("--lang", "en", *words), cwd=app.folder, env=app.environment)


def replay(app):
    (proof,) = app.folder.glob("runs/*/evidence.json")
    return run_command(app, "diagnose", "--replay", proof).returncode


@pytest.mark.parametrize("name", [pytest.param(name, marks=recorded(f"used_up_{name}")) for name in DRAWS])
def test_a_proof_that_imported_nothing_is_undecided_and_names_prepare(app, name):
    uploads = Uploads(app, DRAWS[name])

    code, text, report = uploads.prove(*HIGH)

    assert uploads.list_imports() == ["upload-first"]
    assert code == Exit.INCONCLUSIVE, text
    assert "[put] prepare" in text
    summary = text.rpartition("High severity")[2]
    assert re.findall(r'treat_as\."(.+?)" = "work"', summary) == GUESSES.get(DRAWS[name].trace, [])
    assert [(harm.cause, harm.task) for harm in list_harms(report)] == [(Diagnosis.ONLY_READS, "uploads.import_rows")]


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=recorded(f"used_up_unnamed_{seed}")) for seed in range(8, 12)]
)
def test_a_write_before_the_first_lookup_passes_with_a_note_and_keeps_its_released_table(app, seed):
    draw = draw_traced_application(seed, UNNAMED_TRACES)

    code, text, report = Uploads(app, draw).prove(*HIGH)

    assert (code, list(list_harms(report))) == (Exit.MET, []), text
    assert f"it wrote to {draw.trace} before" in text.replace("`", "")
    with (app.folder / "experiment.toml").open("a") as file:
        file.write('[[accept]]\ntask = "uploads.import_rows"\nkind = "only_reads"\nreason = "A report"\n')
    proof = min(app.folder.glob("runs/*/evidence.json"))
    assert run_command(app, "diagnose", "--replay", proof).returncode == Exit.MET
    assert app.read_report().unmatched == ()


def test_a_periodic_task_that_has_prepare_is_not_told_to_add_it(app):
    uploads = Uploads(app, WITH_BACKEND._replace(is_periodic=True))

    code, text, _report = uploads.prove(*HIGH, task="look_elsewhere", is_prepared=True)

    assert uploads.list_imports() == ["upload-first"]
    assert code == Exit.INCONCLUSIVE, text
    assert "Check that the task finds what" in text
    assert "Create each" not in text


def test_only_its_own_table_accepts_a_task_that_only_reads(app):
    assert Uploads(app, WITH_BACKEND).prove(*HIGH)[0] == Exit.INCONCLUSIVE
    file = app.folder / "experiment.toml"
    original = file.read_text()

    file.write_text(f'{original}[[accept]]\ntask = "uploads.import_rows"\nkind = "undecided"\nreason = "older"\n')
    assert replay(app) == Exit.INCONCLUSIVE

    assert run_command(app, "accept", "1", "--reason", "A report").returncode == Exit.MET
    assert replay(app) == Exit.MET

    file.write_text(original)
    assert replay(app) == Exit.INCONCLUSIVE


@recorded("used_up_prepared")
def test_with_fresh_uploads_the_same_code_imports_twice(app):
    uploads = Uploads(app, WITH_BACKEND)

    code, _text, report = uploads.prove("--no-errors", is_prepared=True)

    imports = uploads.list_imports()
    assert len(imports) > len(set(imports))
    assert code == Exit.NOT_MET
    assert Diagnosis.ONLY_READS not in {harm.cause for harm in list_harms(report)}


@pytest.mark.parametrize("task", ["add_up", "beat", "log_request", "import_and_count"])
def test_a_task_that_reads_nothing_but_its_own_writes_passes(app, task):
    code, text, _report = Uploads(app, WITH_BACKEND).prove(*HIGH, task=task)

    assert code == Exit.MET, text
