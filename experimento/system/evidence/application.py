"""Gather evidence about an external system from its journals, broker and witnesses."""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Any

from rich.console import Console

from comun.config.settings import Settings
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _, get_text, joined
from comun.inputs.id_spelling import canonical
from comun.messages import Status
from comun.reasons import describe_error
from experimento.account.collect import AccountQuery, wait_for_account
from experimento.account.directory import resolve_requests
from experimento.account.effects import CombinedWitness, accept_aliases
from experimento.account.evidence import Source, TaskState
from experimento.account.graph import build_task_graph
from experimento.account.outcomes import Account, Outcome, store_counts
from experimento.account.structure import collect_end_times
from experimento.account.witnesses.result_backend import ResultBackends
from experimento.causes.endings import describe_ending, format_outcome, group_by_reason, list_notes
from experimento.causes.findings import diagnose, diagnose_retries, to_document
from experimento.interrupt import Interrupt
from experimento.journal.gaps import Damage
from experimento.journal.reader import Journals
from experimento.journal.tasks import Task, find_request
from experimento.journal.worker_records import read_beats
from experimento.journal.workers import collect_versions, select_current_workers
from experimento.runs import records, run_folder, trails
from experimento.runs.events import Event
from experimento.runs.models import RunPlan
from experimento.runs.records import Record, UnreadableRun
from experimento.runs.settling import Gain, SettleBar, SettleLimits, SettleTimer
from experimento.runs.trails import EndBounds, Trail
from experimento.sources.effects import Effects, WitnessReader
from experimento.supervision import event_log, fault_history, provenance
from experimento.system.containers import list_containers
from experimento.system.evidence import sources
from experimento.system.evidence.deploys import blame_deploy
from experimento.system.evidence.refusals import JOURNALS, RefusalAudit, audit_refusals, is_refusal
from experimento.system.evidence.witness_watch import WitnessWatch, has_journals
from experimento.system.file.schema import Witness, derive_hop_names
from experimento.system.reading import System

_SAMPLES = 20  # examples kept per kind of finding
_MAX_REASONS = 5  # most frequent causes of unknown requests to report
_POLL_INTERVAL = 0.5  # seconds between `known_as` queries for unmapped ids
_WAIT_AFTER_INTERRUPT = 3.0  # seconds for the witnesses after Ctrl-C; what is still missing then is unknown
_FINDINGS = {Outcome.LOST: "lost", Outcome.EFFECT_TWICE: "duplicated"}


@dataclass
class ApplicationEvidence:
    """Evidence about the requests sent to a system other than the suite itself."""

    system: System
    settings: Settings
    lacking: Callable[[], Mapping[str, str]] = field(default=dict)  # request id → the witness that lacks it
    extra: Sequence[tuple[str, int, WitnessReader]] = ()  # extra witnesses: (name, effects per request, reader)
    started: float = 0.0  # when the first request was made, epoch seconds; 0: unknown
    list_counting: Callable[[], Sequence[bool]] = field(default=list)  # whether each witness of effects counts them
    aliases: Mapping[str, str] = field(default_factory=dict)  # the id of an independent task → its request
    has_baseline: bool = False  # the witnesses have confirmed an earlier request like those that are asked about
    watch: WitnessWatch | None = None  # it has read the witnesses since before the load

    def told(self) -> RunPlan:
        """Return the `run.json` fields that describe the system."""
        tables = self.system.tables
        fields: RunPlan = {
            "experiment": tables.name,
            "request": self.system.asked,
            "system_options": self.system.list_options(),
            "hops": self.system.hops,
            "deadline": tables.require.deadline,
            "is_deadline_default": self.system.has_default_deadline,
            "made_with": provenance.describe_load_generator(),
        }
        if self.system.checks_status_only:
            fields["status_only"] = True
        return fields

    def gather(self, folder: Path, ids: Sequence[str], *, settle: SettleLimits, console: Console) -> RunPlan:
        """Wait for the requests as long as `settle` allows, then write their trails and reconciliation.

        Returns further `run.json` fields, including the hops (inferred if the file declares none). On failure, records
        every request as unknown and raises ConfigurationError or StoreUnavailable.
        """
        if self.system.tables.app is None and not self.system.tables.witness:
            return {}  # the client's records are the only evidence
        with suppress(UnreadableRun):
            plan = records.read_plan(folder)
            self.started = plan.get("started", 0) / 1e6
            if self.watch and plan.get("interrupted"):  # a dead worker would keep the user waiting
                settle = SettleLimits(min(settle.usual, _WAIT_AFTER_INTERRUPT))
                self.watch.cut_short()
        try:
            return self._gather(folder, ids, SettleTimer(settle), console)
        except (ConfigurationError, StoreUnavailable) as exc:
            unknown = dict.fromkeys(ids, Trail(None, (None,) * len(self.system.hops)))
            trails.write_trails(folder, unknown)
            document = _build_reconciliation(ids, Counter({Outcome.INCOMPLETE: len(unknown)}), {}, [get_text(exc)])
            records.write_document(folder / run_folder.RECONCILIATION, document)
            raise

    def _gather(self, folder: Path, ids: Sequence[str], timer: SettleTimer, console: Console) -> RunPlan:
        waits_for_witnesses = not has_journals(self.system)
        with Interrupt() as interrupt, SettleBar(console, len(ids), timer, folder) as bar:

            def show_progress(account: Account) -> None:
                bar.show_pending(len(account.of(Outcome.UNDER_WAY)))

            if self.watch and waits_for_witnesses:
                self.watch.wait_for_work(timer, bar.show_pending, lambda: interrupt.asked)
                if interrupt.asked:
                    self.watch.cut_short()
            names = self._wait_for_names(ids, timer, lambda: interrupt.asked, bar.show_pending)
            account = self.account(
                names.values(), 0, timer=timer, waiting=show_progress, is_stopped=lambda: interrupt.asked
            )
            show_progress(account)
        if self.system.tables.app and not self.system.tables.witness:
            Journals(self.system.journals).check()
        tasks = {hop.task: hop.title for hop in self.system.tables.hop} or derive_hop_names(
            [hop.name for hop in build_task_graph(account).hops]
        )
        times = collect_end_times(account, list(tasks))
        requests_by_id = {request_id: account.request(name) for request_id, name in names.items()}
        done = {key: request for key, request in requests_by_id.items() if account.endings[request].fate.is_done}
        # Journals are more precise than witnesses, but they may be old ones, or a worker may lack the agent.
        untimed = [request_id for request_id, request in done.items() if request not in times]
        watch = self.watch if untimed or (waits_for_witnesses and not times) else None
        hops = list(tasks.values()) if times or (self.system.tables.app and not watch) else []
        request_trails = {
            request_id: _build_trail(account, request, times, len(hops))
            for request_id, request in requests_by_id.items()
        }
        exact_ends = {key: EndBounds(*[times[request][-1]] * 2) for key, request in done.items() if request in times}
        trails.write_trails(folder, request_trails, exact_ends | watch.bound_ends(untimed) if watch else None)
        requests = []
        with suppress(UnreadableRun):
            requests = records.read_records(folder)
            if not interrupt.asked:
                self._wait_for_late_effects(requests, records.read_plan(folder).get("requirements", ()), timer)
        document = self._reconcile_account(account, names, ids, list(tasks), requests)
        records.write_document(folder / run_folder.RECONCILIATION, document)
        fields: RunPlan = {"interrupted": interrupt.asked and bool(account.of(Outcome.UNDER_WAY)), "hops": hops}
        if watch:
            fields |= watch.describe_timing()
        if independent := self._list_independent_tasks(account):
            fields["independent_tasks"] = sorted({task.name for task in independent})
        if self.system.tables.app:
            fields["made_with"] = {
                **provenance.describe_load_generator(),
                "application": collect_versions(select_current_workers(account.workers)),
            }
        return fields

    def account(self, accepted: Collection[str], wait: float, **options: Any) -> Account:
        """Account for these requests, as `wait_for_account` does. Raises ConfigurationError or StoreUnavailable."""
        journals, query = self.question(accepted, wait)
        try:
            return wait_for_account(journals, query, **options)
        except OSError as exc:
            raise ConfigurationError(describe_error(exc)) from exc

    def question(self, accepted: Collection[str] | None, wait: float) -> tuple[Journals, AccountQuery]:
        """Return the journals and query for `wait_for_account`. With `accepted` None, cover every request."""
        app = self.system.tables.app
        put = self.system.tables.put
        broker = self.system.broker
        witness, results = self._build_witnesses()
        if app is None:
            return Journals(()), AccountQuery(witness=witness, accepted=accepted, wait=wait, results=results)
        return Journals(self.system.journals, app.ignore), AccountQuery(
            broker.url, app.prefix, witness, accepted, app.longest, wait, self.system.parts,
            app.transport_options, broker.tls, put.known_queues, results,
            partial(list_containers, self.system),
        )  # fmt: skip

    def happened(self, start: int, end: int) -> tuple[str | None, list[Event]]:
        """Return the source and the faults injected between `start` and `end` (microseconds).

        An external system's own events, such as restarts, are not visible here.
        """
        events = event_log.read_events(fault_history.folder(self.settings.var_dir, self.system.file), start, end)
        return ("supervisor" if events else None), events

    def unknown(self, accepted: Collection[str], start: int, end: int) -> int | None:
        """Count the requests with journal activity between `start` and `end` (microseconds) not in `accepted`.

        Returns None for a system without journals: a witness is asked only about the ids that clients got.
        """
        if (app := self.system.tables.app) is None:
            return None
        journals = Journals(self.system.journals, app.ignore)
        journals.read()
        known, tasks = resolve_requests(journals, self.known_as(list(accepted)).values(), start)
        active = {find_request(task_id, tasks) for task_id, task in tasks.items() if start <= task.at <= end}
        return len(active.difference(known.values()))

    def known_as(
        self, ids: Sequence[str], wait: float = 0.0, is_stopped: Callable[[], bool] = lambda: False
    ) -> dict[str, str]:
        """Map each response id to the id that journals and witnesses use; an unmapped id maps to itself.

        Polls for up to `wait` seconds, because a task may write the mapping row later.
        """
        return self._wait_for_names(ids, SettleTimer(SettleLimits(wait)), is_stopped, lambda _pending: None)

    def _wait_for_names(
        self,
        ids: Sequence[str],
        timer: SettleTimer,
        is_stopped: Callable[[], bool],
        show_pending: Callable[[int], None],
    ) -> dict[str, str]:
        names: dict[str, str] = {}
        translate = sources.make_id_translator(self.system)
        while missing := set(ids) - names.keys():
            names |= translate(missing)
            timer.note(Gain.NAMES, len(names))
            if missing <= names.keys() or timer.is_over or is_stopped():
                break
            show_pending(len(missing - names.keys()))
            time.sleep(_POLL_INTERVAL)
        return {request: names.get(request, request) for request in ids}

    def silent(self, request: str, tasks: Collection[str] = ()) -> Iterator[tuple[str, str]]:
        """Query each witness about a request and its `tasks`; yield its name and the problem, or "" if none."""
        for witness in self.system.tables.witness:
            try:
                problem = (
                    self._explain_missing_result if sources.reads_states(witness) else self._explain_missing_effect
                )(witness, request, tasks)
            except (ConfigurationError, StoreUnavailable) as exc:
                problem = str(exc)
            yield witness.title, problem

    def _explain_missing_effect(self, witness: Witness, request: str, tasks: Collection[str]) -> str:
        answer = self._make_effects_reader(witness)([request])
        names = {canonical(name) for name in (request, *tasks)}
        if any(times and canonical(name) in names for name, times in answer.items()):
            return ""
        unknown = _("no conoce «{id}»", id=request)
        why = (answer.unanswered.get(request) or answer.doubt or answer.hint) if isinstance(answer, Effects) else ""
        return f"{unknown}: {why}" if why else unknown

    def _explain_missing_result(self, witness: Witness, request: str, tasks: Collection[str]) -> str:
        results = ResultBackends([(witness.title, sources.make_backend_reader(witness, self.system.folder))])
        states = set(results({request, *tasks}, with_children=not tasks).values())
        if states == {TaskState.SUCCEEDED}:
            return ""
        return results.doubts[0] if results.doubts else _("«{id}» no consta como SUCCESS", id=request)

    def _make_effects_reader(self, witness: Witness) -> WitnessReader:
        session = self.system.session if witness.kind == "url" else None
        reader = sources.make_effects_reader(witness, self.system.folder, session)
        if self.watch:
            reader = self.watch.count_new_effects(witness, reader)
        return accept_aliases(reader, witness.times, self.aliases) if self.aliases else reader

    def _build_witnesses(self) -> tuple[CombinedWitness | None, ResultBackends | None]:
        """Return the witnesses that list effects, and the result backends."""
        effects = []
        backends = []
        for witness in self.system.tables.witness:
            if sources.reads_states(witness):
                backends.append((witness.title, sources.make_backend_reader(witness, self.system.folder)))
            else:
                effects.append((witness.title, witness.times, self._make_effects_reader(witness)))
        combined = CombinedWitness([*effects, *self.extra], started=self.started, has_baseline=self.has_baseline)
        self.lacking = lambda: combined.lacking
        self.list_counting = lambda: combined.counting
        return combined if combined.witnesses else None, ResultBackends(backends) if backends else None

    def _reconcile_account(
        self,
        account: Account,
        names: Mapping[str, str],
        ids: Sequence[str],
        tasks: Sequence[str],
        requests: Sequence[Record],
    ) -> dict[str, Any]:
        """Convert an account to the reconciliation document that every run stores."""
        counts = Counter[Outcome]()
        findings: dict[str, list[dict[str, Any]]] = defaultdict(list)
        lacking = self.lacking()
        contradictions = account.contradictions
        is_misdirected = self._is_misdirected(account)
        marked = {record.id for record in requests if record.success_if}
        lost_if_accepted = 0
        for request_id, name in names.items():
            request = account.request(name)
            ending = account.endings[request]
            if ending.fate is Outcome.LOST and request_id in marked:  # its response may have been a refusal
                counts[Outcome.FAILED] += 1
                lost_if_accepted += 1
                continue
            is_stray = is_misdirected and ending.fate is Outcome.UNDER_WAY
            counts[Outcome.INCOMPLETE if is_stray else ending.fate] += 1
            kind = "altered" if request in contradictions else _FINDINGS.get(ending.fate)
            if kind is None:
                continue
            task = account.tasks.get(ending.task)
            hop = tasks.index(task.name) + 1 if task and task.name in tasks else 0
            witness = lacking.get(request, JOURNALS)
            detail = describe_ending(ending, task)
            findings[kind].append({"id": request_id, "hop": hop, "detail": detail, "witness": witness, "count": 1})
        unchecked = self._count_unchecked(account, counts)
        audit = self._audit_refusals(requests, names)
        findings["unexpected"] = [{**finding._asdict(), "hop": 0, "count": 1} for finding in audit.findings]
        lost = [finding["id"] for finding in findings["lost"]]
        silent = self.watch.find_silent_witness(lost) if self.watch and lost else None
        return {
            **_build_reconciliation(ids, counts, findings, self._list_notes(account)),
            **({"silent_witness": silent} if silent else {}),
            **({"lost_if_accepted": lost_if_accepted} if lost_if_accepted else {}),
            "partial": account.is_partial,
            "unchecked": unchecked | {"unexpected": audit.unchecked},
            "diagnoses": self._store_findings(account, names),
        }

    def _count_unchecked(self, account: Account, counts: Counter[Outcome]) -> dict[str, int]:
        """Return, for each count of a requirement, the accepted requests that these sources could not add to it."""
        tables = self.system.tables
        has_results = any(map(sources.reads_states, tables.witness))
        has_effects = not all(map(sources.reads_states, tables.witness))
        tasks = (account.tasks.get(ending.task) for ending in account.of(Outcome.DONE).values())
        unseen = sum(task is None or task.is_unseen for task in tasks)  # done, but in no worker's journal
        without_journal = counts.total() if tables.app is None else unseen
        lost = sum(task.stage.is_lost for task in self._list_independent_tasks(account))
        unchecked = {"lost": min(lost, counts.total())} if lost else {}
        of_effects = [witness for witness in tables.witness if not sources.reads_states(witness)]
        counting = list(compress(of_effects, self.list_counting()))
        if tables.witness and not any(sources.can_repeat(witness, self.system.folder) for witness in counting):
            # Only a worker's journal shows a second run, and a unique key hides whether that repeated the work.
            unchecked["duplicated"] = unseen + (counts[Outcome.STARTED_TWICE] if counting else 0)
        if not (has_results and has_effects):  # one source cannot contradict another
            unchecked["altered"] = without_journal if tables.witness else counts.total()
        if not has_results:  # an effect does not show how its task ended
            unchecked |= dict.fromkeys(("unanswered", "in_flight"), without_journal)
        return unchecked

    def _list_independent_tasks(self, account: Account) -> list[Task]:
        """Return the tasks in memory that were published during the load, and are of a kind that no request has."""
        if self.system.tables.app is None or self.system.tables.put.task or not self.started:
            return []
        tasks = account.sample
        followed = {name for beat in read_beats(self.system.journals) for name in beat.sent}
        requests = {task_id: find_request(task_id, tasks) for task_id in tasks}
        followed |= {task.name for task_id, task in tasks.items() if requests[task_id] in account.endings}
        firsts = {
            requests[task_id]
            for task_id, task in tasks.items()
            if task.published and not task.parent and task.first >= self.started * 1e6 and task.name not in followed
        }
        return [task for task_id, task in tasks.items() if requests[task_id] in firsts]

    def _wait_for_late_effects(
        self, requests: Sequence[Record], requirements: Sequence[str], timer: SettleTimer
    ) -> None:
        """Without journals, nothing shows that a refused request has no task left. Wait if a requirement needs it."""
        tables = self.system.tables
        times = [record.intended for record in requests if record.id and is_refusal(record, tables.request)]
        is_required = any(text.lower().startswith("unexpected") for text in requirements)
        if times and is_required and not Journals(self.system.journals).files():
            with Interrupt() as interrupt:
                due = max(times) / 1e6 + tables.require.deadline
                while time.time() < due and not timer.is_over and not interrupt.asked:
                    time.sleep(_POLL_INTERVAL)

    def _audit_refusals(self, requests: Sequence[Record], names: Mapping[str, str]) -> RefusalAudit:
        """Look for work on the refused requests. `names` has the application's ids of the accepted ones."""
        table = self.system.tables.request
        try:
            others = self.known_as([record.id for record in requests if record.id and record.id not in names])
            settled = round((time.time() - self.system.tables.require.deadline) * 1e6)
            return audit_refusals(requests, table, {**others, **names}, *self.question((), 0), settled=settled)
        except ConfigurationError, StoreUnavailable, OSError:  # the accepted requests are still accounted for
            return RefusalAudit([], sum(is_refusal(record, table) for record in requests))

    def _store_findings(self, account: Account, names: Mapping[str, str]) -> list[dict[str, Any]]:
        """Return the stored form of the findings, with the ids that the client saw. They need the journals."""
        if not self.system.tables.app or self._is_misdirected(account):
            return []
        history = fault_history.folder(self.settings.var_dir, self.system.file)
        diagnoses = [*blame_deploy(history, account, diagnose(account)), *diagnose_retries(account)]
        ids = {account.request(name): request_id for request_id, name in names.items()} if diagnoses else {}
        renamed = (
            replace(finding, requests=tuple(ids.get(name, name) for name in finding.requests)) for finding in diagnoses
        )
        return [to_document(finding) for finding in renamed]

    def _is_misdirected(self, account: Account) -> bool:
        """Return whether our tasks may be queued on a broker the application does not use, which is not an outage."""
        if not self.system.tables.put.task or not any(doubt.source is Source.BROKER for doubt in account.doubts):
            return False
        return account.own_tasks.keys().isdisjoint(account.endings)

    def _list_notes(self, account: Account) -> list[str]:
        """Return the account's notes, except those that the file explains, and why requests are unknown."""
        tables = self.system.tables
        # The load generator publishes `[put] task` without a journal, as did earlier loads with other tasks, so those
        # publisher gaps are expected.
        tasks = account.own_tasks
        task_names = {task.name for task_id, task in tasks.items() if find_request(task_id, tasks) in account.endings}
        gaps = [
            gap
            for gap in account.gaps
            if gap.damage is not Damage.PUBLISHER or gap.name in task_names - {tables.put.task}
        ]
        notes = list_notes(replace(account, gaps=gaps, strangers=account.strangers if tables.app else 0))
        unknown = group_by_reason(account, Outcome.INCOMPLETE)[:_MAX_REASONS]
        return [
            *notes,
            *(joined(format_outcome(Outcome.INCOMPLETE, len(ids)), ": ", cause) for cause, ids in unknown),
        ]


def _build_reconciliation(
    ids: Sequence[str], outcomes: Counter[Outcome], findings: Mapping[str, Sequence[Any]], notes: Sequence[str]
) -> dict[str, Any]:
    document: dict[str, Any] = {"accepted": len(set(ids)), **store_counts(outcomes)}
    for kind in run_folder.FINDINGS:
        samples = list(findings.get(kind, ()))
        document[kind] = {"count": len(samples), "samples": samples[:_SAMPLES]}
    return {**run_folder.add_repeated_ids(document, ids), "notes": list(notes)}


def _build_trail(account: Account, request: str, times: Mapping[str, Sequence[int]], hops: int) -> Trail:
    """Translate a request's outcome to a stored trail, whose statuses are those of the call center's checks."""
    outcome = account.endings[request].fate
    status = Status.AVAILABLE if outcome.is_done else Status.UNANSWERED if outcome is Outcome.FAILED else None
    end_times = times.get(request, ()) if outcome.is_done else ()
    return Trail(status, tuple(end_times[:hops]) or (None,) * hops)


def get_declared_longest(system: System | None) -> float | None:
    """Return `[app] longest` if the file states it."""
    app = system.tables.app if system else None
    return app.longest if app and "longest" in app.model_fields_set else None
