"""Keep a live run with its truth in a few kilobytes, so that tests can judge it again without any process.

Requests are stored by column. Ids become numbers, and times become differences in milliseconds.
"""

import json
import lzma
from itertools import accumulate, pairwise

from comun.installation import ROOT
from experimento.runs.events import Event
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from tests.support.students.client import Told
from tests.support.students.truth import Truth

STORED_RUNS = ROOT / "tests" / "fixtures" / "students"
_UNIT = 1_000  # microseconds
_WHOLE_FIELDS = ("reconciliation", "observations", "injection")


def list_stored_runs() -> list[str]:
    return sorted(path.name.removesuffix(".json.xz") for path in STORED_RUNS.glob("*.json.xz"))


def store_run(name: str, run: Run, truth: Truth) -> None:
    requests = sorted(run.records, key=lambda record: record.intended)
    first_index_by_id = {}
    rows = []
    for index, (record, told) in enumerate(zip(requests, truth.told, strict=True)):
        trail = run.trails.get(record.id, Trail(None, (None,) * len(run.hops)))
        id_age = record.id and index - first_index_by_id.setdefault(record.id, index)  # above 0 if it is reused
        delays = _encode_times(record.intended, (record.sent, record.done, *trail.times))
        rows.append((told.answer, told.is_served, id_age, record.outcome, record.code, trail.status, *delays))
    starts = [record.intended // _UNIT for record in requests]
    document = {
        **{field: getattr(run, field) for field in _WHOLE_FIELDS},
        "plan": {key: value for key, value in run.plan.items() if key != "made_with"},  # it names the machine
        "events": [event.to_line() for event in run.events],
        "accepted": truth.accepted,
        "faults": truth.faults,
        "gaps": [later - earlier for earlier, later in pairwise([0, *starts])],
        "columns": list(zip(*rows, strict=True)),
    }
    text = json.dumps(document, separators=(",", ":"))
    STORED_RUNS.mkdir(exist_ok=True)
    (STORED_RUNS / f"{name}.json.xz").write_bytes(lzma.compress(text.encode()))


def load_run(name: str) -> tuple[Run, Truth]:
    document = json.loads(lzma.decompress((STORED_RUNS / f"{name}.json.xz").read_bytes()))
    starts = accumulate(gap * _UNIT for gap in document["gaps"])
    requests, trails, told = [], {}, []
    for index, row in enumerate(zip(starts, *document["columns"], strict=True)):
        start, answer, is_served, id_age, outcome, code, status, *delays = row
        sent, done, *hop_times = _decode_times(start, delays)
        check_id = None if id_age is None else str(index - id_age)
        requests.append(Record(check_id, start, sent, done, RequestOutcome(outcome), code))
        told.append(Told(start, answer, is_served))
        if any(hop_times):
            trails[check_id] = Trail(status, tuple(hop_times))
    events = [Event.from_line(line) for line in document["events"]]
    whole_fields = {field: document[field] for field in _WHOLE_FIELDS}
    run = Run(name, requests, trails, plan=document["plan"], events=events, **whole_fields)
    return run, Truth(told, document["accepted"], document["faults"])


def _encode_times(previous, times):
    for time in times:
        yield None if time is None else time // _UNIT - previous // _UNIT
        previous = time or previous


def _decode_times(previous, delays):
    for delay in delays:
        previous += (delay or 0) * _UNIT
        yield None if delay is None else previous
