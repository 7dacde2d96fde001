"""Keep the proof of a generated application with its truth, so that `make test` can judge it again."""

import json
import lzma
import os
import socket
import sys
from collections import Counter, defaultdict
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from experimento.diagnosis import history
from experimento.diagnosis.model import DiagnosisReport
from experimento.diagnosis.stored_proof import EVIDENCE, StoredProof, hash_trial_keys, read_proof, write_proof
from experimento.system.reading import read_system
from tests.support.accounted import ROOT
from tests.support.shops.deployment import Shop, Truth

RECORDINGS = ROOT / "tests" / "fixtures" / "evidence"


class RecordedProof(NamedTuple):
    folder: Path  # it also has the experiment file
    report: DiagnosisReport
    proof: StoredProof
    truth: list


def save_recording(name: str, shop: Shop, truth: list) -> None:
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
    (RECORDINGS / f"{name}.json.xz").write_bytes(lzma.compress(text.encode()))


def list_recordings(kind: str = "*") -> list[str]:
    return sorted(path.name.partition(".")[0] for path in RECORDINGS.glob(f"{kind}-*.json.xz"))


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


def dump_truth(truth: Truth) -> list:
    runs = {event: sorted(tasks) for event, tasks in truth.runs.items()}
    return [truth.ref, truth.time, list(truth.effects.items()), runs]


def load_truth(ref: str, time: float, effects: list, runs: dict) -> Truth:
    counts = Counter({tuple(effect): times for effect, times in effects})
    return Truth(ref, time, counts, defaultdict(set, {event: set(map(tuple, tasks)) for event, tasks in runs.items()}))
