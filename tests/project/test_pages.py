"""The files, names and methods that the docs mention exist. Decision records and the changelog are exempt."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from comun.installation import ROOT
from tests.support.manual import MANUAL_FOLDERS

PAGES = [
    *(page for folder in MANUAL_FOLDERS for pattern in ("*.md", "es/*.md") for page in sorted(folder.glob(pattern))),
    *ROOT.glob("README*.md"),
    *ROOT.glob(".github/*.md"),
]
PAGES += [ROOT / "comun" / "store" / "README.md", *(ROOT / "examples").glob("README*.md")]
PAGES += (ROOT / "celery_proof").glob("README*.md")
PAGES += sorted((ROOT / "docs" / "contributing").glob("*.md"))
CODE = (
    "observatorio",
    *("celery_accounting", "comun", "monitor", "plataforma_de_mensajes", "receptor_de_callcenter", "log_manager"),
    *("celery_proof", "experimento", "assets", "benchmarks", "deploy", "tests", "tools"),
)
MADE = ("dist/", "runs/", "var/", "VAR_DIR/", "benchmarks/results/")  # what the program makes is in no checkout
READERS = ("shop/", "site/", "PWD/", "examples/shop/second.pid")  # the reader's own files, in examples
READERS += tuple(f"examples/replicas/{name}" for name in ("tactics.toml", "heartbeat.py", "watchdog.py"))
MADE += ("examples/replicas/monitor.log",)
COMMAND = re.compile(r"(?m)^\$ .*")  # the rest of a console block is output, which names the reader's files
PATH = re.compile(r"(?<![\w/.:-])(?:[\w.-]+/)+(?:[\w.-]*\.[a-z]\w*)?(?![\w/])")  # of no address; a folder ends in `/`
REFERENCE = re.compile(r"(?<![\w/])(?:celery_proof/)?docs/[\w/-]+\.md(?:#[\w-]+)?")


@pytest.fixture(scope="module")
def modules() -> dict[str, str]:
    """Return the source of each Python file of the project, by path."""
    paths = [*ROOT.glob("*.py"), *(path for folder in CODE for path in (ROOT / folder).rglob("*.py"))]
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


def members(source: str, class_: str) -> Iterator[str]:
    """Each method and each field of a class."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ClassDef) and node.name == class_:
            for each in node.body:
                if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef):
                    yield each.name
                elif isinstance(each, ast.AnnAssign):
                    yield ast.unparse(each.target)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_path_that_a_page_names_exists(page: Path) -> None:
    text = re.sub(r"(?ms)^```console$.*?^```$", lambda block: "\n".join(COMMAND.findall(block[0])), page.read_text())
    named = {path for path in PATH.findall(text) if not path.startswith(MADE + READERS)}
    assert [path for path in sorted(named) if not (ROOT / path).exists() and not (page.parent / path).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_module_and_symbol_that_a_page_names_exists(page: Path, modules: dict[str, str]) -> None:
    text = re.sub(r"(?:this as|esto como)\s+`.+?`", "", page.read_text())  # files that the reader saves
    named = re.findall(r"`([\w/]+\.py)(?:: (\w+))?`", text)
    assert [
        f"{path}: {name}"
        for path, name in named
        if not path.startswith(READERS)
        and not any(f"/{each}".endswith(f"/{path}") and re.search(rf"\b{name}", modules[each]) for each in modules)
    ] == []


def test_every_method_that_a_page_names_exists(modules: dict[str, str]) -> None:
    named = {found for page in PAGES for found in re.findall(r"`([A-Z]\w*[a-z]\w*)\.([a-z_]\w*)`", page.read_text())}
    assert ("Intake", "accept") in named
    of_class = {class_: [each for each in modules.values() if f"class {class_}" in each] for class_, _ in named}
    assert [
        f"{class_}.{name}"
        for class_, name in sorted(named)
        if not any(name in members(source, class_) for source in of_class[class_])
    ] == []


def list_anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub gives to a page's headings."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in re.findall(r"(?m)^#+ (.*)", text)}


def test_every_link_leads_to_a_file_and_a_heading() -> None:
    broken = []
    for page in [*PAGES, *(ROOT / "docs" / "decisions").glob("*.md")]:
        for path, anchor in re.findall(r"\]\((?!http)([^)#\s]*)#?([^)\s]*)\)", page.read_text()):
            linked = page.parent / path if path else page
            if not linked.exists() or (anchor and anchor not in list_anchors(linked)):
                broken.append(f"{page.relative_to(ROOT)}: {path}#{anchor}")
    assert broken == []


def test_every_page_that_a_message_or_a_comment_names_exists(modules):
    patterns = ("comun/i18n/**/*.po", "deploy/**/*", "examples/*/*.toml", "compose.yaml", "CHANGELOG.md")
    texts = [path.read_text() for pattern in patterns for path in ROOT.glob(pattern) if path.is_file()]
    references = set(REFERENCE.findall("\n".join([*texts, *modules.values()])))

    def exists(reference):
        path, _hash, anchor = reference.partition("#")
        return (ROOT / path).exists() and anchor in {"", *list_anchors(ROOT / path)}

    assert [reference for reference in sorted(references) if not exists(reference)] == []


@pytest.mark.parametrize("folder", ["docs", "docs/es", "docs/decisions"])
def test_the_index_lists_every_page(folder: str) -> None:
    index = (ROOT / folder / "README.md").read_text()
    assert [page.name for page in (ROOT / folder).glob("*.md") if f"({page.name})" not in index] == ["README.md"]


@pytest.mark.parametrize("language", ["", "es"])
def test_the_index_lists_every_page_of_the_proof(language: str) -> None:
    index = (ROOT / "docs" / language / "README.md").read_text()
    pages = [page.relative_to(ROOT).as_posix() for page in (ROOT / "celery_proof" / "docs" / language).glob("*.md")]
    assert [page for page in pages if f"../{page})" not in index] == []
