"""The folder that holds one experiment file's fault history: its events, undo records and lock."""

import hashlib
import os
from pathlib import Path

from comun import files
from comun.installation import ROOT
from experimento.supervision import rollback

_BUILT_IN = ROOT / "experimento"  # the experiment files in here describe the supervised suite


def key(experiment: Path) -> str:
    """Return a short identifier of an experiment file. It depends on the resolved path, not on the file's name."""
    return hashlib.sha256(os.fsencode(experiment.resolve())).hexdigest()[:12]


def folder(var_dir: Path, experiment: Path | None) -> Path:
    """Return the history folder of an experiment file, which has the layout of VAR_DIR. The suite's own is VAR_DIR."""
    if experiment is None or experiment.resolve().is_relative_to(_BUILT_IN):
        return var_dir
    return var_dir / rollback.FOLDER / rollback.EXPERIMENTS / key(experiment)


def create(var_dir: Path, experiment: Path | None) -> Path:
    """Create the history folder, private at every level, and return it. Raises OSError."""
    path = var_dir
    path.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    for part in folder(var_dir, experiment).relative_to(var_dir).parts:
        path /= part
        path.mkdir(files.OWN_DIRECTORY, exist_ok=True)
    return path
