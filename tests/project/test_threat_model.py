"""The threat model (decision 0038) rests on tests that exist."""

import re
from pathlib import Path

from tests.areas import TEST_FOLDERS

ROOT = Path(__file__).parents[2]
RECORD = ROOT / "docs" / "decisions" / "0038-the-threat-model.md"
SECTION = RECORD.read_text().partition("\n## Threat model\n")[2].partition("\n## ")[0]
ROWS = [line.strip("| ").split(" | ") for line in SECTION.splitlines() if line.startswith("| ")][2:]


def test_each_row_says_who_what_they_reach_what_stops_them_and_which_tests() -> None:
    assert ROWS
    assert [row[0] for row in ROWS if len(row) != 4 or "test_" not in row[3]] == []


def test_every_test_that_the_threat_model_names_exists() -> None:
    named = re.findall(r"`(test_\w+\.py): (test_\w+)`", SECTION)
    files = {path.name: path.read_text() for folder in TEST_FOLDERS for path in (ROOT / folder).rglob("test_*.py")}
    assert len(named) == SECTION.count("test_") // 2
    assert [f"{file}: {name}" for file, name in named if f"def {name}(" not in files.get(file, "")] == []
