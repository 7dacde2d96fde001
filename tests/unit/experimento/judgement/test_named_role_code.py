"""Verdicts and their advice name the roles' code in strings, which a rename would not follow."""

import ast
import re

import pytest

from comun.installation import ROOT
from experimento.supervision import shipped_code

# A module or a folder, such as `monitor/tasks.py` or the `monitor/` of `name.startswith("monitor/")`.
ROLE_PATH = re.compile(rf"(?<![\w/.])(?:{'|'.join(shipped_code.PACKAGES)})/(?:[\w/]+\.py\b|$)")


def list_nodes(path):
    return list(ast.walk(ast.parse(path.read_text(encoding="utf-8"))))


def list_strings(path):
    return [node.value for node in list_nodes(path) if isinstance(node, ast.Constant) and isinstance(node.value, str)]


def test_the_role_files_that_a_verdict_names_exist():
    """After a rename, stored runs still have the old name. Let the verdict know both, and exempt the old one here."""
    modules = (ROOT / "experimento").rglob("*.py")
    named = {(path.name, name) for path in modules for text in list_strings(path) for name in ROLE_PATH.findall(text)}
    assert {("added_answers.py", "monitor/"), ("added_answers.py", "monitor/tasks.py")} <= named  # the search works
    assert [(module, name) for module, name in sorted(named) if not (ROOT / name).exists()] == []


@pytest.mark.parametrize("package", shipped_code.PACKAGES)
def test_a_package_whose_edits_a_run_records_exists(package):
    assert (ROOT / package / "__init__.py").is_file()


@pytest.mark.parametrize(
    ("module", "function", "role_file"),
    [
        ("judgement/added_answers.py", "store_answers", "monitor/answers.py"),
        ("reconciliation/told_answers.py", "store_answers", "monitor/answers.py"),
        ("judgement/interventions.py", "answer_checks", "receptor_de_callcenter/dispatcher.py"),
        ("workload/next_step.py", "request_check", "monitor/web.py"),
    ],
)
def test_the_function_that_an_advice_names_exists(module, function, role_file):
    assert any(function in text for text in list_strings(ROOT / "experimento" / module))
    definitions = (ast.FunctionDef, ast.AsyncFunctionDef)
    assert function in {node.name for node in list_nodes(ROOT / role_file) if isinstance(node, definitions)}
