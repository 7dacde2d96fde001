"""`make tables`: write the manual's tables of settings, keys, causes, commands and measures, in both languages.

A page holds a table between the lines `<!-- generated: NAME -->` and `<!-- end -->`. Names and defaults come from the
code, and reference.toml has the descriptions that the code lacks.
"""

import json
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import fields
from functools import cache
from pathlib import Path
from typing import get_args

import click
from pydantic import BaseModel
from pydantic.fields import FieldInfo

from comun.causes import Code
from comun.config.settings import Settings
from comun.i18n import language
from comun.i18n.language import _
from comun.installation import ROOT, WORK_DIR
from experimento.__main__ import PURPOSES
from experimento.causes.catalogue import Diagnosis
from experimento.stats.metrics import Metric
from experimento.supervision import shipped_code
from experimento.system.file.http_tables import HttpRequest
from experimento.system.file.schema import Experiment
from observatorio.watch import target_table

FOLDERS = {"en": ROOT / "docs", "es": ROOT / "docs" / "es"}
GENERATED = re.compile(r"^(<!-- generated: ([\w-]+) -->\n).*?^(<!-- end -->)$", re.MULTILINE | re.DOTALL)

Descriptions = Mapping[str, Mapping[str, str]]  # names, separated by spaces → language → text
Row = tuple[str, ...]


@cache
def load_texts() -> dict[str, Descriptions]:
    """Return the sections of reference.toml."""
    return tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))


def translate(word: str) -> str:
    return load_texts()["words"][word][language.current()]


def render_table(header: str, rows: Iterable[Row]) -> str:
    """Return a Markdown table. `header` names a word of reference.toml, which has the titles of the columns."""
    titles = translate(header).split(" | ")
    lines = (" | ".join(cell.replace("|", r"\|") for cell in row) for row in (titles, ["---"] * len(titles), *rows))
    return "".join(f"| {line} |\n".replace("|  |", "| |") for line in lines)


def format_default(value: object, unit: str = "") -> str:
    """Return a default as a user would write it, or nothing if it is empty. `unit` follows a float."""
    if isinstance(value, Path):
        value = value.relative_to(WORK_DIR) if value.is_absolute() else value
    elif isinstance(value, float):
        value = f"{value:g}{unit}"
    elif isinstance(value, bool):
        value = json.dumps(value)
    elif not value and value != 0:
        return ""
    elif isinstance(value, tuple):
        value = json.dumps(value)
    return f"`{value}`"


def list_rows(defaults: Mapping[str, str], texts: Descriptions, docstrings: Mapping[str, str | None]) -> Iterator[Row]:
    """Yield the names, defaults and description of each row. Raises ValueError for a missing or leftover row."""
    described = [name for names in texts for name in names.split()]
    missing = defaults.keys() - described
    leftover = [name for name in described if name not in defaults]
    if missing or leftover:
        raise ValueError(f"tools/reference.toml: missing {sorted(missing)}, leftover {leftover}")
    for key, text in texts.items():
        names = key.split()
        description = text.get(language.current()) or (language.current() == "en" and docstrings.get(key))
        if not description:
            raise ValueError(f"tools/reference.toml: {key} has no description in {language.current()}")
        values = [defaults[name] for name in names]
        default = values[0] if len(set(values)) == 1 else ", ".join(value or "—" for value in values)
        yield ", ".join(f"`{name}`" for name in names), default, description.removesuffix(".")


def render_settings() -> str:
    defaults = {item.metadata["variable"]: format_default(item.default) for item in fields(Settings)}
    files = {f"`{item.metadata['variable']}`": item.metadata["file"] for item in fields(Settings)}
    rows = list_rows(defaults, load_texts()["settings"], {})
    return render_table(
        "settings", ((f"{name}, `{files[name]}`" if files.get(name) else name, *cells) for name, *cells in rows)
    )


def find_models(annotation: object) -> Iterator[type[BaseModel]]:
    """Yield the tables that a field of this type can hold."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    for argument in get_args(annotation):
        yield from find_models(argument)


def flatten_fields(model: type[BaseModel], prefix: str = "") -> Iterator[tuple[str, FieldInfo]]:
    """Yield each key that holds a value, by its dotted path. The keys of an HTTP request appear once, under `put`."""
    for name, field in model.model_fields.items():
        if prefix == "setup." and name in HttpRequest.model_fields:
            continue
        key = prefix + (field.alias or name)
        if nested := next(find_models(field.annotation), None):
            yield from flatten_fields(nested, f"{key}.")
        else:
            yield key, field


def render_keys(section: str, keys: Mapping[str, FieldInfo], computed: Mapping[str, object]) -> str:
    """Return the table of a file's keys. `computed` has the defaults that the fields do not state."""
    defaults = {
        key: translate("required")
        if field.is_required()
        else format_default(computed.get(key, field.get_default(call_default_factory=True)), "s")
        for key, field in keys.items()
    }
    docstrings = {key: field.description for key, field in keys.items()}
    return render_table("keys", list_rows(defaults, load_texts()[section], docstrings))


def render_target_keys() -> str:
    keys = dict(flatten_fields(target_table.TargetTable))
    keys |= dict(flatten_fields(target_table.MaintenanceTable, "maintenance."))
    target = target_table.build({"name": "a", "url": "http://localhost/"}, {"": ""}.get, Settings().receptor_timeout)
    computed = {key: getattr(target, key) for key in ("interval", "timeout", "failures", "successes")}
    return render_keys("targets", keys, computed | {"status": min(target.conditions.statuses)})


def render_commands() -> str:
    rows = (
        (f"**{_(purpose.title)}**" if index == 0 else "", f"`{name}`", _(summary).removesuffix("."))
        for purpose in PURPOSES
        for index, (name, summary) in enumerate(purpose.commands.items())
    )
    return render_table("commands", rows)


def render_diagnoses() -> str:
    """Return the causes in a Celery application, with one row for those that share a remedy."""
    causes: dict[Row, list[str]] = {}
    for diagnosis in Diagnosis:
        advice = (diagnosis.remedy.text, diagnosis.remedy.price)
        if "celery_proof/docs/" in diagnosis.remedy.text:  # that guide has the remedy and its price
            advice = (translate("code_remedy"), "")
        causes.setdefault(advice, []).append(f"`{diagnosis.value}`: {diagnosis.title}")
    return render_table("diagnoses", (("; ".join(names), *advice) for advice, names in causes.items()))


def render_requirements() -> str:
    """Return the examples of the metrics that each row is about. Its description may name similar ones instead."""
    texts = load_texts()["requirements"]
    rows = {codes: text[language.current()] for codes, text in texts.items() if text.keys() >= FOLDERS.keys()}
    described = {*" ".join(rows).split(), *re.findall(r"`(\w+)`", " ".join(rows.values()))}
    if missing := sorted(metric.value for metric in Metric if metric not in described):
        raise ValueError(f"tools/reference.toml: [requirements] must describe {missing} in both languages")
    examples = (", ".join(f"`{Metric(code).spec.example}`" for code in codes.split()) for codes in rows)
    return render_table("requirements", zip(examples, rows.values(), strict=True))


TABLES = {
    "settings": render_settings,
    "target-keys": render_target_keys,
    "experiment-keys": lambda: render_keys("experiment", dict(flatten_fields(Experiment)), {}),
    "target-causes": lambda: render_table("causes", ((f"`{code.value}`", _(code.text)) for code in Code)),
    "diagnoses": render_diagnoses,
    "commands": render_commands,
    "requirements": render_requirements,
}


def render_pages(code: str) -> dict[Path, str]:
    """Return the up-to-date text of each page of a language that has a generated table."""
    pages = {page: page.read_text(encoding="utf-8") for page in sorted(FOLDERS[code].glob("*.md"))}
    with language.use_language(code):
        return {
            page: GENERATED.sub(lambda found: f"{found[1]}\n{TABLES[found[2]]()}\n{found[3]}", text)
            for page, text in pages.items()
            if GENERATED.search(text)
        }


@click.command()
def main() -> None:
    """Rewrite the generated tables of docs/ and docs/es/, and the digests and originals of the roles' code."""
    shipped_code.DIGESTS.write_text(shipped_code.render_digests(), encoding="utf-8", newline="\n")
    shipped_code.ORIGINALS.write_text(shipped_code.render_originals(), encoding="utf-8", newline="\n")
    for code in FOLDERS:
        try:
            pages = render_pages(code)
        except ValueError as exc:
            raise click.ClickException(str(exc)) from exc
        for page, text in pages.items():
            page.write_text(text, encoding="utf-8", newline="\n")


if __name__ == "__main__":
    main()
