"""Read what a run recorded about the code that it tested."""

import re
from collections.abc import Mapping
from typing import Any

from celery_accounting.standard_messages import mask_stored_error
from comun.i18n.language import _
from comun.secrets import mask_registered
from comun.text import clean, escape_lines
from experimento.output.source_masking import mask_diff
from experimento.runs.models import Edit, Provenance, SystemFiles

_ROLE_ERROR = re.compile(r"(\.py:\d+[^:]*: )(\w+: .*)", re.DOTALL)  # a role's line, and then `Type: message`


def list_edits(made_with: Provenance) -> list[Edit]:
    """Return the edits of the roles, and then those of the examples that a setting or a service names."""
    return [*made_with.get("edits", ()), *made_with.get("named_edits", ())]


def clean_edit(edit: Edit) -> Edit:
    """Return an edit that is safe to show. Earlier releases stored its strings and comments."""
    diff = edit["diff"] if edit.get("is_masked") else mask_diff(edit["diff"])
    return {**edit, "file": clean(edit["file"]), "diff": escape_lines(mask_registered(diff))}


def list_masked_problems(plan: Mapping[str, Any]) -> list[str]:
    """Return a run's problems. Earlier releases stored the values in the exceptions of edited roles."""
    problems: list[str] = plan.get("problems", [])
    if plan.get("are_problems_masked"):
        return problems
    return [_ROLE_ERROR.sub(lambda error: error[1] + mask_stored_error(error[2]), problem) for problem in problems]


def warn_of_edits_during_load(files: SystemFiles | None) -> list[str]:
    """Return a warning if programs of another system changed during the load."""
    if not (files and files.get("edited")):
        return []
    names = clean(", ".join(files["edited"]))
    return [_("{files} cambió durante la carga, así que no se sabe qué versión se probó", files=names)]


def has_code_beside_roles(made_with: Provenance) -> bool:
    """Return whether a setting or a service named code, of which the roles' digest says nothing."""
    return bool(made_with.get("named_files")) or lacks_named_files(made_with)


def lacks_named_files(made_with: Provenance) -> bool:
    """Return whether the roles' code was recorded, but not that of a service or of a `python:` receptor."""
    names_code = bool(made_with.get("services")) or "python:" in made_with.get("settings", {}).get("RECEPTOR_MODEL", "")
    return names_code and "code" in made_with and "named_files" not in made_with
