"""`make catalogues`: extract translatable messages into the gettext catalogues and compile them.

Each catalogue covers one kind of source and translates it into the other language.
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import click
from babel.messages import Catalog, extract, mofile, pofile

from comun.i18n.language import CLICKS, LOCALE, OURS, PAGES
from comun.installation import ROOT

KEYWORDS = {"_": None, "N_": None, "ngettext": (1, 2), "gettext": None}
UNDATED = datetime(2026, 1, 1, tzinfo=UTC)  # a fixed date keeps the compiled files reproducible
TEMPLATE_OPTIONS = {"extensions": "jinja2.ext.i18n", "trim_blocks": "true"}


class Kind(NamedTuple):
    """A catalogue: its domain, target language and sources (folder, glob pattern, extraction method)."""

    domain: str
    language: str
    sources: tuple[tuple[Path, str, str], ...]

    @property
    def path(self) -> Path:
        """The editable .po file; the compiled .mo file is next to it."""
        return LOCALE / self.language / "LC_MESSAGES" / f"{self.domain}.po"


_ROLES = ("log_manager", "monitor", "plataforma_de_mensajes", "receptor_de_callcenter")
_FOLDERS = ("celery_proof", "comun", "experimento", "observatorio", *_ROLES)
KINDS = (
    Kind(
        OURS,
        "en",
        (
            *((ROOT / folder, "**/*.py", "python") for folder in _FOLDERS),
            *((ROOT / folder, "**/templates/*.html", "jinja2") for folder in _FOLDERS),
            (ROOT, "test_monitor.py", "python"),
            (ROOT, "locustfile.py", "python"),
            (ROOT, "conftest.py", "python"),
            (ROOT, "tests/conftest.py", "python"),
        ),
    ),
    Kind(
        PAGES,
        "en",
        (
            (ROOT, "observatorio/panel/static/*.js", "javascript"),
            (ROOT, "experimento/reports/templates/*.js", "javascript"),
        ),
    ),
    Kind(CLICKS, "es", ((Path(click.__file__).parent, "*.py", "python"),)),
)


def found(kind: Kind) -> Catalog:
    """Return the messages extracted from the sources, untranslated."""
    catalogue = Catalog(locale=kind.language, fuzzy=False, creation_date=UNDATED, revision_date=UNDATED)
    for place, text, line in sorted(_texts(kind), key=lambda entry: (str(entry[0]), entry[2])):
        catalogue.add(text, locations=[(place, line)])
    return catalogue


def _texts(kind: Kind) -> Iterator[tuple[str, str | tuple[str, ...], int]]:
    for folder, pattern, method in kind.sources:
        how = "jinja2.ext:babel_extract" if method == "jinja2" else method
        options = TEMPLATE_OPTIONS if method == "jinja2" else {}
        for path in folder.glob(pattern):
            if path.is_relative_to(ROOT / "celery_proof" / "tests"):
                continue
            with path.open("rb") as source:
                for line, text, _, _ in extract.extract(how, source, KEYWORDS, options=options):
                    yield path.name, text, line


def kept(kind: Kind) -> Catalog:
    """Return the existing catalogue with its translations."""
    if not kind.path.exists():
        return Catalog(locale=kind.language)
    with kind.path.open("rb") as source:
        return pofile.read_po(source, locale=kind.language)


def main() -> None:
    """Update every catalogue and print the number of untranslated messages."""
    for kind in KINDS:
        wanted = found(kind)
        had = kept(kind)
        for message in wanted:
            if message.id and (before := had.get(message.id)) is not None:
                message.string = before.string
        with kind.path.open("wb") as target:
            pofile.write_po(target, wanted, width=0, omit_header=True, sort_output=True, no_location=True)
        with kind.path.with_suffix(".mo").open("wb") as target:
            mofile.write_mo(target, wanted)
        missing = [message.id for message in wanted if message.id and not is_translated(message.string)]
        click.echo(f"{kind.path.relative_to(ROOT)}: {len(wanted)} textos, {len(missing)} por traducir")


def is_translated(string: str | tuple[str, ...] | None) -> bool:
    """Return whether a message is translated, including all its plural forms."""
    return bool(string) and all([string] if isinstance(string, str) else string)


if __name__ == "__main__":
    main()
