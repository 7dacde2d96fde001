"""Typed models of the files in a run folder. Readers check them with `validation.validate`.

The values are plain dicts. Unknown keys are kept, and most keys are optional, because older and interrupted runs lack
them. Timestamps are microseconds since the epoch, UTC.
"""

from collections.abc import Sequence
from typing import Literal, NotRequired, TypedDict

from experimento.runs.validation import Integer, Number, Text, Unchecked

End = Literal["available", "unavailable", "unanswered", "in_flight", "lost_checks", "cut"]
FindingKind = Literal["lost", "duplicated", "unexpected", "altered"]


class Machine(TypedDict, total=False):
    """The operating system and hardware of a run."""

    system: Text | None
    cpu: Text | None
    cores: Integer | None
    memory: Integer | None  # bytes


class ClockInfo(TypedDict, total=False):
    """The clock that produced a run's timestamps."""

    source: Text | None
    call: Text | None
    resolution: Number | None  # seconds


class Edit(TypedDict):
    """A Python file that the suite ran, and that differs from the shipped one."""

    file: Text  # relative to the project
    diff: Text  # unified, masked and limited in size; empty if it was not stored
    digest: NotRequired[Text]  # absent in release 1.9.0
    is_masked: NotRequired[bool]  # absent in earlier releases, whose diffs hold strings and comments
    is_ignored: NotRequired[bool]  # git ignores the file, so it has no diff


class Provenance(TypedDict, total=False):
    """The machine, code and settings of a run."""

    of: Text | None  # "suite" if this describes the system under test; otherwise it describes the load generator
    commit: Text | None
    changes: Text | None  # digest of the uncommitted changes; equal to `code` if edited code ran
    machine: Machine
    clock: ClockInfo
    versions: dict[str, Text | None]
    application: dict[Text, Text]  # versions in another application's workers; empty if they were not recorded
    settings: dict[str, Text]  # non-default values by environment variable; absent if unknown
    code: Text  # digest of the suite's code that ran; absent for another system, or if unknown
    is_code_unknown: bool  # the suite was tested, but no single `up` of this machine ran all of it
    edits: list[Edit]
    named_files: dict[Text, Text]  # digests of the files that settings and services name; absent if unknown
    named_edits: list[Edit]  # those of them that the suite shipped otherwise
    unloaded_files: list[Text]  # some process runs another version of these than the saved one
    reloaded_files: list[Text]  # their running version changed during the load; `edits` has the last one
    api_processes: Integer  # that served the suite's API; absent if unknown
    services: dict[Text, Text]  # the masked command of each service and extra worker, by name
    service_digests: dict[Text, Text]  # of those commands, with their masked words


class GeneratorHealth(TypedDict, total=False):
    """The load generator's measurements of itself."""

    stepped: bool  # the wall clock was stepped during the run
    renewed: Integer  # requests whose latency includes a renewal of the session
    longest_renewal: Integer  # microseconds


class FileEntry(TypedDict):
    """A key of the experiment file. Its texts are masked; a table or a list is JSON."""

    key: Text  # such as "monitor.down"
    item: NotRequired[Text]  # the name of its `[[fault]]` or `[[process]]`, or the position of another repeated table
    value: Text  # as written, with its variables
    used: NotRequired[Text]  # with `--url` and the variables that hold no secret; empty if that is the default
    withheld: NotRequired[list[Text]]  # the variables that were set, and whose values `used` lacks
    digest: NotRequired[Text]  # of a command or a request, with what is masked; see `digest_masked_text`


class FaultDefinition(TypedDict):
    """The fault that `faults run` injected. The commands of a `[[fault]]` are among the file's entries."""

    name: Text
    action: Text
    arguments: dict[Text, Text]
    lasts: Number  # planned seconds; the least, if it is repeated
    is_repeated: bool


class SystemFiles(TypedDict):
    """The files of another system. Paths are relative to the folder of its experiment file."""

    digests: dict[Text, Text]  # from before the load
    left_out: list[Text]  # the experiment's own files and folders, the suite's exports, and those of `written`
    is_cut: bool  # a limit left out some files
    has_all_names: NotRequired[bool]  # in spite of `is_cut`: only those of `oversized` are missing
    oversized: NotRequired[list[Text]]  # they have no digest
    keyed_digests: NotRequired[dict[Text, Text]]  # of the files with credentials; empty texts if there was no key
    key_id: NotRequired[Text]
    edited: NotRequired[list[Text]]  # the programs that changed, appeared or vanished during the load
    written: NotRequired[list[Text]]  # the other files that did


class RunPlan(TypedDict, total=False):
    """`run.json`: the requested load and the circumstances of the run."""

    version: Integer
    # The load.
    no_load: bool  # the experiment file has no `[put]`, so the run has no requests
    model: Text | None  # "closed", "open" or "locust"
    url: Text | None
    threads: Integer | None
    requests: Integer | None  # per thread
    pause: Number | None  # seconds
    lockstep: bool | None
    rate: Number | None  # requests per second
    duration: Number | None  # seconds
    arrivals: Text | None  # "constant" or "poisson"
    shape: Text | None  # the rate profile
    replay: Text  # the file or run whose arrival times were replayed
    connection_mode: Text  # "keep" or "replace": what the load really did; absent if it did not use HTTP
    is_connection_mode_chosen: bool  # by `--connections` or the experiment file
    seed: Integer | None
    timeout: Number | None  # seconds
    planned: Integer | None  # total number of requests
    # The criteria.
    hypothesis: Text  # the author's own words; no verdict depends on them
    requirements: list[Text]
    measures: dict[Text, Text]  # the unit of each `[[measure]]` by its name; "" for a yes or a no
    deadline: Number  # seconds
    is_deadline_default: bool  # the user could have set it, and did not
    outage: Text | None  # the longest outage that the user declared
    outage_requests: Integer | None  # that outage as a number of requests
    maintenance: Sequence[Sequence[Number]]  # start and end of each window, in seconds from the first request
    sequential: Unchecked[bool]  # a sequential test was allowed to stop the run early
    # The system under test.
    experiment: Text | None  # the experiment's name; absent when the suite itself is tested
    request: Text | None
    system_options: list[Text]  # the options of `load` that select this system, without secrets
    status_only: bool  # the content of the responses was not checked
    count_by: Text  # the JSON pointer whose value each record has
    independent_tasks: list[Text]  # published during the load without a request's id, and not accounted for
    hops: list[Text]
    declared_hops: list[Text]  # hops of the experiment file for which the evidence has no timestamps
    timed_by_witness: bool  # the witnesses were read during the load, and the trails have `ended`
    buffered_witnesses: list[Text]  # those that grew in blocks, and so show no earliest end
    receptor_availability: Number | None
    receptor_has_outages: bool  # its simulated model goes down by itself
    replaced_receptors: list[Text]  # the user's functions or components that a simulation replaced during the load
    edited_files: list[Text]  # those that can change an answer, and differ from what the suite shipped
    surplus_checks: Integer  # how many more checks than requests the ledger got during the load
    connections: Integer  # that carried the requests over HTTP
    handshake: Integer  # the median microseconds that were left out of a latency for opening a connection
    repeated: Integer  # requests that were served when they were sent again after a login
    redirected: Integer  # requests that were served after a redirect
    affinity_cookie: Text  # the name of a cookie by which a balancer may send all requests to one replica
    made_with: Provenance
    experiment_file: list[FileEntry]
    system_files: SystemFiles
    fault: FaultDefinition
    # The execution.
    started: Unchecked[int]
    ended: Unchecked[int]
    joined: Number  # when the evidence was collected
    interrupted: Unchecked[bool]
    abandoned: Unchecked[bool]  # the load was aborted, so requests in flight left no record
    recorded: Integer | None  # number of records written
    evidence: bool  # the system has evidence besides the client's view, whether or not it could be read
    events_from: Text | None  # "supervisor" or "monitor"
    clock_step: Number  # seconds
    generator: GeneratorHealth
    warnings: list[Text]
    stalled: bool  # after the load, the suite could not answer checks until someone started one of its parts
    problems: list[Text]  # parts of the suite that were not running after the load, each with its cure
    are_problems_masked: bool  # absent in earlier releases, whose problems quote the values of exceptions
    # Only in a summary, which derives them from the requests.
    accepted_statuses: dict[Text, Integer]  # the accepted requests by HTTP status; absent unless one is an error
    error_marks: Text  # a sentence about the accepted responses that have a mark of an error
    sufficient_deadline: Integer  # seconds that all finished work met, if the default deadline spoils a verdict


class Sample(TypedDict, total=False):
    """One example of a finding."""

    id: Text | None
    hop: Integer | None  # from 1; 0 if unknown
    detail: Unchecked[str]
    witness: Unchecked[str]


class StoredFinding(TypedDict, total=False):
    """One kind of disagreement between the witnesses."""

    count: Integer | None
    samples: list[Sample]


class StoredFact(TypedDict):
    """One piece of evidence of a diagnosis."""

    code: Text
    values: dict[Text, Text | Number]


class StoredDiagnosis(TypedDict):
    """Requests that share a cause, as codes and values. `experimento.causes.findings.Finding` describes the fields."""

    diagnosis: Text
    outcome: Text
    count: Integer
    remedy: Text
    task: NotRequired[Text]
    queue: NotRequired[Text]
    evidence: NotRequired[list[StoredFact]]
    candidates: NotRequired[list[Text]]
    requests: NotRequired[list[Text]]
    names: NotRequired[dict[Text, Text]]


class SilentWitness(TypedDict):
    """A witness that gained nothing after some moment, before which no lost request was made."""

    name: Text
    last_entry: Integer


class Reconciliation(TypedDict, total=False):
    """`reconciliation.json`: accepted checks counted by final state (`End`), and the findings."""

    accepted: Integer | None
    available: Integer | None
    unavailable: Integer | None
    unanswered: Integer | None
    in_flight: Integer | None
    lost_checks: Integer | None  # accepted, but unknown to every witness
    cut: Integer | None  # the evidence does not show their final state
    lost_if_accepted: Integer  # those of `unanswered` that left no work, and whose response had a mark of an error
    lost: StoredFinding
    duplicated: StoredFinding
    unexpected: StoredFinding
    altered: StoredFinding
    silent_witness: SilentWitness
    partial: bool  # a source is incomplete in a way that cannot be tied to single requests
    unchecked: dict[
        Text, Integer
    ]  # by the name of a count: requests that may belong to it without any source showing so
    from_monitor: bool  # the answers come from the monitor's API, and no file was compared
    notes: list[Text]  # reasons to doubt the result
    diagnoses: list[StoredDiagnosis]  # only for a Celery application with journals


class RecordLine(TypedDict):
    """A line of `records*.jsonl`. `records.Record` describes the fields."""

    id: Text | None
    intended: Integer
    sent: Integer | None
    done: Integer | None
    outcome: Unchecked[str]  # checked by its conversion to `RequestOutcome`
    code: Integer | None
    reason: NotRequired[Text | None]
    user: NotRequired[Integer | None]
    client_limit: NotRequired[bool | None]
    lag: NotRequired[Integer | None]
    partly_read: NotRequired[bool | None]
    value: NotRequired[Text | None]
    no_value: NotRequired[Text | None]
    excused: NotRequired[Integer | None]
    new_connection: NotRequired[bool | None]
    after_success: NotRequired[bool | None]
    success_if: NotRequired[Text | None]


class FaultTimes(TypedDict):
    """`fault-times.json`: the times that divide a run into before, during and after its single fault."""

    injected: Integer
    undone: Integer
    back: Integer | None  # the killed or restarted process worked again; None: never; 0: there is no such process
    ended: dict[Text, Integer]  # the known end times of unanswered requests, by id


class StoredEnd(TypedDict):
    """A `trails.EndBounds`."""

    earliest: Integer
    latest: Integer


class TrailLine(TypedDict):
    """A line of `trails.jsonl`. `trails.Trail` describes the fields."""

    id: Text
    status: Integer | None
    trail: list[Integer | None]
    ended: NotRequired[StoredEnd]


class EventLine(TypedDict):
    """A line of `events.jsonl`. `events.Event` describes the fields."""

    kind: Text
    name: Text
    at: Integer
    code: NotRequired[Integer | None]
    detail: NotRequired[Text]
    until: NotRequired[Integer]
    is_open: NotRequired[bool]
