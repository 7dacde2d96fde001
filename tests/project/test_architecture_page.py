"""comun/store/README.md lists every key of the store, and the glossary has only terms that the code uses.

The code on the architecture page is that of the project.
"""

import re

import pytest

from comun import store
from comun.installation import ROOT
from tests.areas import list_source_files

PAGE = (ROOT / "docs" / "contributing" / "delivery.md").read_text()
KEYS_PAGE = (ROOT / "comun" / "store" / "README.md").read_text()
CODE = (
    "comun",
    "observatorio",
    "monitor",
    "plataforma_de_mensajes",
    "receptor_de_callcenter",
    "log_manager",
    "experimento",
    "celery_proof",
)
KEY = re.compile(r"suite:|_kombu\.")


def rows(page: str, heading: str) -> list[list[str]]:
    section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")][2:]


def keys(value: object) -> list[str]:
    """Return the store keys in a constant's value, if it has any."""
    return [
        text for text in (value if isinstance(value, tuple) else (value,)) if isinstance(text, str) and KEY.match(text)
    ]


def test_every_key_of_the_store_is_listed_with_its_writers_readers_and_lifetime() -> None:
    named = {name: found for name, value in vars(store).items() if name.isupper() and (found := keys(value))}
    table = rows(KEYS_PAGE, "Every key in the store")
    assert {row[0].strip("`"): re.findall(r"`(.+?)`", row[1]) for row in table} == named
    assert [row for row in table if len(row) != 5 or not all(row)] == []


@pytest.fixture(scope="module")
def code() -> str:
    return "\n".join(path.read_text() for path in list_source_files(ROOT, CODE)).lower()


def test_every_word_of_the_glossary_is_used_in_the_code_and_explained_once(code: str) -> None:
    for_users = rows("\n#" + (ROOT / "docs" / "glossary.md").read_text(), "Glossary")
    words = [row[0] for row in for_users + rows(PAGE, "Glossary")]
    assert for_users
    assert len(words) == len(set(words))
    assert [word for word in words if not re.search(rf"(?<![a-z]){word.replace(' ', '[ _]')}", code)] == []


@pytest.mark.parametrize("page", ["docs/architecture.md", "docs/es/architecture.md"])
def test_the_hop_that_is_shown_twice_is_real_code(page):
    plain, ours = re.findall(r"(?s)```python\n(.*?)```", (ROOT / page).read_text())
    assert plain in (ROOT / "benchmarks/contestants/naive/message_platform.py").read_text()
    source = (ROOT / "plataforma_de_mensajes/tasks.py").read_text()
    assert [line for line in ours.splitlines() if line not in source] == []
