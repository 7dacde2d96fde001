"""The manual's whole experiment files are valid, and a mistake in one of them never gives a traceback."""

import copy
import random
import re
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from datetime import date
from pathlib import Path
from typing import Any

import pytest
import tomlkit

from comun.errors import ConfigurationError
from comun.installation import ROOT
from experimento.system.file.schema import Experiment
from experimento.system.reading import parse_system
from tests.project.test_pages import PAGES

VARIABLES = dict.fromkeys(("SUITE_URL", "SUITE_STATUS", "SUITE_LOGS", "SET"), "http://suite") | {
    "SUITE_BROKER": "redis://broker"
}
# Any other block is part of a file, or a file of another kind.
FILES = {
    f"{page.relative_to(ROOT)}-{number}": block
    for page in PAGES
    for number, block in enumerate(re.findall(r"(?s)```toml\n(.*?)```", page.read_text(encoding="utf-8")), 1)
    if {"put", "fault", "monitor"} & tomllib.loads(block).keys()
}
TABLES = [Experiment.model_json_schema(), *Experiment.model_json_schema()["$defs"].values()]
KEYS = sorted({"unknown", *(key for table in TABLES for key in table["properties"])})
VALUES = [
    *(0, -1, 10**90, 1.5, float("inf"), float("nan"), True, date(2027, 1, 1)),
    *("", " ", "a", "${SET}", "${UNSET}", "${", "{x}", "(", "a{99999999999}", "\0", "http://[", "1e999s", "misses<"),
    *([], [[]], [{}], [1], ["a"], [{"body": "${SET}"}], {}, {"a": 1}, {"body": "${SET}"}),
]


@pytest.mark.parametrize("name", FILES)
def test_a_whole_file_of_the_manual_is_valid(name: str, tmp_path: Path) -> None:
    parse_system(FILES[name], tmp_path / "experiment.toml", VARIABLES.get, needs_load=False)


def iter_tables(value: object) -> Iterator[dict[str, Any]]:
    if isinstance(value, dict) and value:
        yield value
    if isinstance(value, dict | list):
        for inner in value.values() if isinstance(value, dict) else value:
            yield from iter_tables(inner)


def make_mistake(document: dict[str, Any], draw: random.Random) -> None:
    """Replace, add, misspell, drop or wrap a key of one table."""
    table = draw.choice(list(iter_tables(document)))
    key = draw.choice(list(table))
    old = table.pop(key)
    new = copy.deepcopy(draw.choice(VALUES))
    table |= draw.choice([{key: new}, {key: old, draw.choice(KEYS): new}, {f"{key}s": old}, {}, {key: [old]}])


def test_a_file_with_a_mistake_is_read_or_refused_with_a_message(tmp_path: Path) -> None:
    draw = random.Random(1)
    for _mistake in range(400):
        document = tomllib.loads(draw.choice(list(FILES.values())))
        make_mistake(document, draw)
        with suppress(ConfigurationError):
            parse_system(tomlkit.dumps(document), tmp_path / "experiment.toml", VARIABLES.get, needs_load=False)
