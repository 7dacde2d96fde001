"""Keep a live run, or a pair of them, with its truth in a few kilobytes, so that tests can judge it again.

Requests are stored by column. Ids become numbers, and times become differences in milliseconds.
"""

import json
import lzma
from collections.abc import Sequence
from dataclasses import replace
from itertools import accumulate, pairwise

from comun.installation import ROOT
from experimento.comparison.sides import ComparedRun, RunComparison, StoredFault
from experimento.comparison.two_runs import compare_two_runs
from experimento.judgement.measures import measure_run
from experimento.runs.events import Event
from experimento.runs.records import NoValue, Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from tests.support.students.client import Told
from tests.support.students.logs import LoggedRequest, Logs
from tests.support.students.pairs import draw_pair
from tests.support.students.truth import Truth

STORED_RUNS = ROOT / "tests" / "fixtures" / "students"
STORED_PAIRS = STORED_RUNS / "pairs"
_UNIT = 1_000  # microseconds
_WHOLE_FIELDS = ("reconciliation", "observations", "fault_times")
_DETAILS = ("user", "lag", "client_limit", "value", "no_value")  # of a record
_FAULT_FIELDS = StoredFault.__annotations__


def list_stored_runs() -> list[str]:
    return sorted(path.name.removesuffix(".json.xz") for path in STORED_RUNS.glob("*.json.xz"))


def store_run(name: str, run: Run, truth: Truth) -> None:
    plan = {key: value for key, value in run.plan.items() if key != "made_with"}  # it names the machine
    document = _encode_run(replace(run, plan=plan))
    _starts, *told_columns = zip(*truth.told, strict=True)
    columns = [*told_columns, *document["columns"]]
    _write(STORED_RUNS, name, {**document, "accepted": truth.accepted, "faults": truth.faults, "columns": columns})


def load_run(name: str) -> tuple[Run, Truth]:
    document = _read(STORED_RUNS, name)
    answers, served_flags, *columns = document["columns"]
    run = _decode_run(name, {**document, "columns": columns})
    starts = [record.intended for record in run.records]
    told = [Told(*row) for row in zip(starts, answers, served_flags, strict=True)]
    return run, Truth(told, document["accepted"], document["faults"])


def store_pair(seed: int, comparison: RunComparison, logs: Sequence[Logs]) -> None:
    sides = []
    for compared, side_logs in zip((*comparison.before, *comparison.after), logs, strict=True):
        run = replace(compared.run, plan=_remove_machine(compared.run.plan))
        fault = compared.fault and {key: compared.fault[key] for key in compared.fault if key in _FAULT_FIELDS}
        sides.append({**_encode_run(run), "fault": fault, "logs": _encode_logs(side_logs)})
    _write(
        STORED_PAIRS, str(seed), {"pair": repr(draw_pair(seed)), "fault_name": comparison.fault_name, "sides": sides}
    )


def load_pair(seed: int) -> tuple[RunComparison, list[Logs]]:
    document = _read(STORED_PAIRS, str(seed))
    assert document["pair"] == repr(draw_pair(seed)), f"seed {seed} now draws another pair: record it again"
    before, after = (
        ComparedRun(_decode_run(name, side), side["fault"])
        for name, side in zip(("before", "after"), document["sides"], strict=True)
    )
    figures = compare_two_runs(measure_run(before.run), measure_run(after.run))
    logs = [_decode_logs(side["logs"]) for side in document["sides"]]
    return RunComparison(document["fault_name"], [before], [after], figures), logs


def _write(folder, name, document):
    text = json.dumps(document, separators=(",", ":"))
    folder.mkdir(exist_ok=True)
    (folder / f"{name}.json.xz").write_bytes(lzma.compress(text.encode()))


def _read(folder, name):
    return json.loads(lzma.decompress((folder / f"{name}.json.xz").read_bytes()))


def _remove_machine(plan):
    """Keep what was tested, without the machine and its folders."""
    made_with = {key: value for key, value in plan["made_with"].items() if key not in ("machine", "clock")}
    if "settings" in made_with:
        made_with["settings"] = {name: text for name, text in made_with["settings"].items() if "RECEPTOR" in name}
    return {**{key: value for key, value in plan.items() if key != "system_options"}, "made_with": made_with}


def _encode_run(run):
    requests = sorted(run.records, key=lambda record: record.intended)
    first_index_by_id = {}
    rows = []
    for index, record in enumerate(requests):
        trail = run.trails.get(record.id, Trail(None, (None,) * len(run.hops)))
        id_age = record.id and index - first_index_by_id.setdefault(record.id, index)  # above 0 if it is reused
        delays = _encode_times(record.intended, (record.sent, record.done, *trail.times))
        rows.append((id_age, record.outcome, record.code, trail.status, *delays))
    return {
        **{field: getattr(run, field) for field in _WHOLE_FIELDS},
        "injection": run.injections[0] if run.injections else None,  # no stored run has several
        "plan": run.plan,
        "events": [event.to_line() for event in run.events],
        "gaps": _encode_gaps(record.intended for record in requests),
        "columns": list(zip(*rows, strict=True)),
        "details": {field: [getattr(record, field) for record in requests] for field in _DETAILS},
    }


def _decode_run(name, document):
    requests, trails = [], {}
    for index, row in enumerate(zip(_decode_gaps(document["gaps"]), *document["columns"], strict=True)):
        start, id_age, outcome, code, status, *delays = row
        sent, done, *hop_times = _decode_times(start, delays)
        check_id = None if id_age is None else str(index - id_age)
        details = {field: column[index] for field, column in document.get("details", {}).items()}
        if details.get("no_value"):
            details["no_value"] = NoValue(details["no_value"])
        requests.append(Record(check_id, start, sent, done, RequestOutcome(outcome), code, **details))
        if any(hop_times):
            trails[check_id] = Trail(status, tuple(hop_times))
    events = [Event.from_line(line) for line in document["events"]]
    whole_fields = {field: document.get(field) for field in _WHOLE_FIELDS}
    injections = [document["injection"]] if document.get("injection") else []
    return Run(name, requests, trails, plan=document["plan"], events=events, injections=injections, **whole_fields)


def _encode_logs(logs):
    gaps = _encode_gaps(request.arrived for request in logs.requests)
    latencies = [(request.ended - request.arrived) // _UNIT for request in logs.requests]
    return {**logs._asdict(), "requests": [gaps, latencies, [request.status for request in logs.requests]]}


def _decode_logs(document):
    gaps, latencies, statuses = document["requests"]
    rows = zip(_decode_gaps(gaps), latencies, statuses, strict=True)
    requests = [LoggedRequest(arrived, arrived + latency * _UNIT, status) for arrived, latency, status in rows]
    return Logs(**{**document, "requests": requests})


def _encode_gaps(times):
    return [later - earlier for earlier, later in pairwise([0, *(time // _UNIT for time in times)])]


def _decode_gaps(gaps):
    return accumulate(gap * _UNIT for gap in gaps)


def _encode_times(previous, times):
    for time in times:
        yield None if time is None else time // _UNIT - previous // _UNIT
        previous = time or previous


def _decode_times(previous, delays):
    for delay in delays:
        previous += (delay or 0) * _UNIT
        yield None if delay is None else previous
