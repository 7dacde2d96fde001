"""Write and read `evidence.json`: all that is needed to judge a proof again.

It holds none of the application's values. An error's message may quote one, so the file keeps only the error's type.
If `diagnosis.json` has the message, the file also keeps its digest, by which a reader finds it there.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from celery_accounting.effects.record import EffectKind
from celery_proof.diagnosis import history
from celery_proof.diagnosis.deployment import Deployment
from celery_proof.diagnosis.history import MESSAGE_KEYS, VALUE_KEYS, map_texts, mask_earlier_error
from celery_proof.diagnosis.model import DiagnosisReport
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.points import EffectDifference
from celery_proof.proof.under_load import Proof
from comun import files
from comun.errors import ConfigurationError
from comun.formats import check_version
from comun.i18n.language import _
from comun.inputs import toml_reader
from comun.inputs.text_reader import refuse_if_out_of_memory
from comun.reasons import describe_error
from experimento.runs.validation import check_memory_for_models, make_adapter
from experimento.system.reading import System

VERSION = 1
EVIDENCE = "evidence.json"
# What the trials depend on, in the experiment file.
_TRIAL_KEYS = (
    *("setup", "put", "request", "hop", "witness", "process", "require.deadline"),
    *("app.ignore", "app.errors", "app.overlaps", "app.longest", "app.consumer_timeout"),
)
_REFERENCE = re.compile(r"(?s)(.*) #([0-9a-f]{16})")


@dataclass(frozen=True, slots=True)
class StoredProof:
    """The evidence of a whole proof. `ProofResults` explains the fields that it shares."""

    version: int
    time: float  # as in its diagnosis
    deployment: Deployment
    file_digests: Mapping[str, str]  # see `hash_trial_keys`
    named_effects: Sequence[str]  # those that the file ignored or accepted, whose targets were masked less
    seen_effects: Sequence[tuple[EffectKind, str]]  # every kind and target that was recorded, ignored or not
    usual: UsualRequest | None
    trials: Sequence[Evidence]  # in the order of the rows
    proofs: Sequence[Proof] = ()  # the kills under load, before any `[[accept]]`
    shortfalls: Sequence[Sequence[EffectDifference]] = ()
    has_errors: bool = False


def hash_trial_keys(system: System) -> dict[str, str]:
    """Return a digest of each key that the trials depend on, as the file spells it. Raises ConfigurationError."""
    tables = toml_reader.parse(toml_reader.read(system.file), system.file)
    digests = {}
    for key in _TRIAL_KEYS:
        table, _dot, name = key.partition(".")
        value = tables.get(table, {}).get(name) if name else tables.get(table)
        digests[key] = _hash(json.dumps(value or None, sort_keys=True, default=str))
    return digests


def write_proof(folder: Path, proof: StoredProof, report: DiagnosisReport) -> None:
    """Save the evidence of a report, for its owner only. Raises OSError."""
    quoted = _index_texts(json.loads(history.render_json(report)))

    def hide(text: str, key: str) -> str:
        if key not in (*MESSAGE_KEYS, *VALUE_KEYS):
            return text
        shown = "" if key in VALUE_KEYS else text.partition(": ")[0]
        return f"{shown} #{_hash(text)}" if shown != text and _hash(text) in quoted else shown

    document = make_adapter(StoredProof).dump_python(proof, mode="json", exclude_defaults=True)
    files.replace(folder / EVIDENCE, json.dumps(map_texts(document, hide), separators=(",", ":")) + "\n")


def read_proof(folder: Path, report: DiagnosisReport) -> StoredProof:
    """Read the evidence of a report. Raises ConfigurationError."""
    path = folder / EVIDENCE
    adapter: TypeAdapter[StoredProof] = make_adapter(StoredProof)

    def restore(text: str, _key: str) -> str:
        match = _REFERENCE.fullmatch(text)
        return quoted.get(match[2], match[1]) if match else text

    try:
        document = files.read_json(path)
        # An earlier release's digests are those of its unmasked messages, which only the stored diagnosis has.
        quoted = _index_texts(history.read_document(folder)) | _index_texts(json.loads(history.render_json(report)))
        check_version(path, document["version"], VERSION)
        with refuse_if_out_of_memory(path):
            document = map_texts(document, restore)
            check_memory_for_models(path.stat().st_size)
            proof = adapter.validate_python(document)
    except OSError as exc:
        raise ConfigurationError(describe_error(exc)) from exc
    except (ValueError, LookupError, TypeError, RecursionError) as exc:
        raise ConfigurationError(_("{path}: la evidencia está dañada. Repita la prueba.", path=path)) from exc
    if proof.time != report.time:
        raise ConfigurationError(_("{path}: es la evidencia de otro diagnóstico.", path=path))
    return proof


def _index_texts(document: dict[str, Any]) -> dict[str, str]:
    """Return every text of a diagnosis, by the digest of its stored form."""
    texts: dict[str, str] = {}

    def add(text: str, key: str) -> str:
        return texts.setdefault(_hash(text), text if document.get("is_masked") else mask_earlier_error(text, key))

    map_texts(document, add)
    return texts


def _hash(text: str) -> str:
    return blake2b(text.encode(errors="replace"), digest_size=8).hexdigest()
