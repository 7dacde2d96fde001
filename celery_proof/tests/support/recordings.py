"""Keep a live proof with its truth, so that tests can judge it again without any process."""

import json
import lzma
import os
import re
import socket
import sqlite3
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest
from markupsafe import Markup

from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import DiagnosisReport, choose_command_exit_code
from celery_proof.diagnosis.replay import replay_proof
from celery_proof.diagnosis.report.render import render_page, render_text
from celery_proof.diagnosis.stored_proof import EVIDENCE, StoredProof, hash_trial_keys, read_proof, write_proof
from comun.i18n.language import use_language
from experimento.system.reading import read_system
from tests.support.accounted import ROOT

RECORDINGS = Path(__file__).parents[1] / "fixtures" / "evidence"


class RecordedProof(NamedTuple):
    folder: Path  # it also has the experiment file
    report: DiagnosisReport
    proof: StoredProof
    truth: list | dict

    def replay(self) -> DiagnosisReport:
        return replay_proof(self.report, self.proof, read_system(self.folder / "experiment.toml", {}.get))


class ProofResult(NamedTuple):
    """A proof and its truth, whether it was live or recorded."""

    code: int
    report: DiagnosisReport
    proof: StoredProof
    text: str  # in English, on one line
    truth: dict

    def read_page(self) -> str:
        """Return the words of the report's page, in English and on one line. Only the page lists harmless trials."""
        with use_language("en"):
            page = render_page(self.report, None)
        return Markup(re.sub("</?code>", "`", page)).striptags()  # noqa: S704


def mark_recorded(cases, *, but=(), ids=str):
    """Return a test's parameters, of which CI proves live only those whose id is in `but`."""
    assert set(but) <= set(map(ids, cases))
    return [pytest.param(case, id=ids(case), marks=() if ids(case) in but else pytest.mark.recorded) for case in cases]


def is_replay(request) -> bool:
    """Return whether a test is to judge a recording in place of its live proof."""
    return bool(request.node.get_closest_marker("recorded")) and not request.config.getoption("live")


def replay_recording(name: str, folder: Path) -> ProofResult:
    recording = load_recording(name, folder)
    with use_language("en"):
        report = recording.replay()
        text = " ".join(render_text(report, None).split())
    return ProofResult(choose_command_exit_code(report), report, recording.proof, text, recording.truth)


def save_recording(name: str, shop, truth: list | dict) -> None:
    """Save a shop's proof if `RECORD` is set, without the names of this machine and its folders."""
    if not os.environ.get("RECORD"):
        return
    folder = history.find_latest_folder(shop.folder / "runs")
    paths = [folder / history.DOCUMENT, folder / EVIDENCE, shop.folder / "experiment.toml"]
    text = json.dumps({"files": {path.name: path.read_text("utf-8") for path in paths}, "truth": truth})
    host = socket.gethostname()
    neutral_names = {
        str(shop.folder): "/shop",
        sys.prefix: "/venv",
        str(ROOT): "/suite",
        f"({host}, ": "(host, ",
        f"@{host}": "@host",
        f'"{host}/': '"host/',
        f'"{host}\\"': '"host\\"',
    }
    for local_name, neutral_name in neutral_names.items():
        text = text.replace(local_name, neutral_name)
    text = re.sub(r"/tmp/suite-forks-\w+", "/forks", text)  # noqa: S108
    (RECORDINGS / name).parent.mkdir(exist_ok=True)
    (RECORDINGS / f"{name}.json.xz").write_bytes(lzma.compress(text.encode()))


def list_recordings(kind: str = "*") -> list[str]:
    """Return the names of the recordings of a kind, such as `errors` or `races/overlap`; by default, the shops'."""
    paths = RECORDINGS.glob(f"{kind}-*.json.xz")
    return sorted(path.relative_to(RECORDINGS).as_posix().removesuffix(".json.xz") for path in paths)


def load_recording(name: str, folder: Path) -> RecordedProof:
    """Unpack a recording into a folder."""
    recording = json.loads(lzma.decompress((RECORDINGS / f"{name}.json.xz").read_bytes()))
    folder.mkdir(exist_ok=True)
    for file, text in recording["files"].items():
        (folder / file).write_text(text, "utf-8")
    report = history.read_report(folder)
    system = read_system(folder / "experiment.toml", {}.get)
    proof = replace(read_proof(folder, report), file_digests=hash_trial_keys(system))  # its paths were replaced
    write_proof(folder, proof, report)
    return RecordedProof(folder, report, proof, recording["truth"])


def dump_files(folder: Path) -> dict[str, str]:
    """Return the databases, as SQL, and the files in which an application notes what it really did."""
    files = {path.name: path.read_text() for pattern in ("*.txt", "history.log") for path in folder.glob(pattern)}
    for path in filter(Path.exists, (folder / "app.db", folder / "shop.db")):
        with closing(sqlite3.connect(path, timeout=30)) as database:
            files[path.name] = "\n".join(database.iterdump())
    return files


def restore_files(files: dict[str, str], folder: Path) -> None:
    for name, text in files.items():
        if name.endswith(".db"):
            (folder / name).unlink(missing_ok=True)
            with closing(sqlite3.connect(folder / name)) as database:
                database.executescript(text)
        else:
            (folder / name).write_text(text)
