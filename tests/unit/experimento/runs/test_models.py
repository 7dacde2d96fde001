"""The typed models of run files and of the summary, and their validation."""

import subprocess
import sys
from pathlib import Path

import pytest
from pydantic import TypeAdapter

from comun.i18n.language import _
from comun.installation import ROOT
from experimento.judgement.models import Summary
from experimento.judgement.summary import summarize
from experimento.runs import run_folder
from experimento.runs.models import RunPlan
from experimento.runs.validation import WrongShape, validate
from experimento.stats.requirements import parse_requirement

STORED_RUNS = sorted(path.parent for path in (ROOT / "tests" / "fixtures").glob("*/runs/*/run.json"))


@pytest.mark.parametrize("folder", STORED_RUNS, ids=lambda folder: folder.name)
def test_the_summary_of_a_stored_run_matches_its_model(folder: Path) -> None:
    summary = summarize(
        run_folder.read_run(folder), [parse_requirement(text) for text in ("service>=99%", "p99<1s", "lost==0")]
    )
    TypeAdapter(Summary).validate_python(summary, extra="forbid")


def test_validation_keeps_unknown_keys_and_message_codes() -> None:
    warning = _("no es JSON")
    plan = {"rate": 10, "warnings": [warning], "from_a_later_release": 1}
    assert validate(plan, RunPlan) is plan
    assert plan["warnings"][0] is warning


@pytest.mark.parametrize(
    ("plan", "field"),
    [
        ({"threads": True}, "threads"),  # an int to Python
        ({"threads": 2.0}, "threads"),
        ({"threads": 10**400}, "threads"),
        ({"rate": 10**400}, "rate"),
        ({"rate": True}, "rate"),
        ({"rate": float("nan")}, "rate"),
        ({"url": "\ud800"}, "url"),  # cannot be written as UTF-8
        ({"maintenance": [[1, "2"]]}, "maintenance"),
        ({"maintenance": ""}, "maintenance"),
        ({"maintenance": {}}, "maintenance"),
        ({"made_with": {"versions": {"python": 3}}}, "python"),
    ],
)
def test_an_invalid_field_is_named(plan: object, field: str) -> None:
    with pytest.raises(WrongShape, match=f"«{field}»"):
        validate(plan, RunPlan)


def test_a_value_that_is_no_object_is_refused() -> None:
    with pytest.raises(WrongShape, match="no es un objeto"):
        validate([], RunPlan)


def test_importing_the_readers_does_not_import_pydantic() -> None:
    code = "import sys, experimento.reports.judge_folder; sys.exit('pydantic' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0
