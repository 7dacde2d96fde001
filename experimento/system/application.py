"""Gather evidence about an external system from its journals, broker and witnesses."""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from rich.console import Console

from comun.config.settings import Settings
from comun.errors import ConfigurationError, StoreUnavailable
from comun.files import in_words
from comun.i18n.figures import count
from comun.i18n.language import _, joined, text_of
from comun.inputs.id_spelling import canonical, id_text
from comun.messages import Status
from experimento.account import render as told
from experimento.account.accounting import Account, Fate, request_of
from experimento.account.collect import Asked, settled
from experimento.account.diagnosis import diagnose
from experimento.account.directory import resolve
from experimento.account.effects import Effects
from experimento.account.evidence import Source, State
from experimento.account.gaps import Damage
from experimento.account.hops import path_of
from experimento.account.journals import Journals
from experimento.account.structure import ended
from experimento.account.witnesses import Ask, Together, rows
from experimento.account.witnesses.result_backend import Results
from experimento.findings.finding import to_document
from experimento.findings.worker import current, versions
from experimento.interrupt import Interrupt
from experimento.progress import Bar
from experimento.runs import records, run_folder, trails
from experimento.runs.events import Event
from experimento.runs.records import UnreadableRun
from experimento.runs.trails import Trail
from experimento.supervision import event_log, fault_history, provenance
from experimento.system import sources
from experimento.system.reading import System
from experimento.system.schema import Witness, hop_names

_SAMPLES = 20  # examples kept per kind of finding
_CAUSES = 5  # most frequent causes of unknown requests to report
_POLL = 0.5  # seconds between `known_as` queries for unmapped ids
_FINDINGS = {Fate.LOST: "lost", Fate.EFFECT_TWICE: "duplicated"}
_ENDS = {  # fate → (reconciliation counter, trail status)
    Fate.DONE: ("available", Status.AVAILABLE),
    Fate.STARTED_TWICE: ("available", Status.AVAILABLE),
    Fate.EFFECT_TWICE: ("available", Status.AVAILABLE),
    Fate.FAILED: ("unanswered", Status.UNANSWERED),
    Fate.UNDER_WAY: ("in_flight", None),
    Fate.LOST: ("lost_checks", None),
    Fate.INCOMPLETE: ("cut", None),
}


@dataclass
class Evidence:
    """Evidence about the requests sent to a system other than the suite itself."""

    system: System
    settings: Settings
    lacking: Callable[[], Mapping[str, str]] = field(default=dict)  # request id → the witness that lacks it
    extra: Sequence[tuple[str, int, Ask]] = ()  # extra witnesses: (name, effects per request, reader)
    started: float = 0.0  # when the first request was made, epoch seconds; 0: unknown

    def told(self) -> dict[str, Any]:
        """Return the `run.json` fields that describe the system."""
        tables = self.system.tables
        return {
            "experiment": tables.name,
            "request": self.system.asked,
            "hops": self.system.hops,
            "deadline": tables.require.deadline,
            "made_with": provenance.of_load(),
        }

    def gather(self, folder: Path, ids: Sequence[str], *, longest: float, console: Console) -> dict[str, Any]:
        """Wait up to `longest` seconds for the requests to finish, then write their trails and reconciliation.

        Returns further `run.json` fields, including the hops (inferred if the file declares none). On failure, records
        every request as unknown and raises ConfigurationError or StoreUnavailable.
        """
        if self.system.tables.app is None and not self.system.tables.witness:
            return {}  # the client's records are the only evidence
        with suppress(UnreadableRun):
            self.started = records.read_plan(folder).get("started", 0) / 1e6
        try:
            return self._gather(folder, ids, longest, console)
        except (ConfigurationError, StoreUnavailable) as exc:
            unknown = dict.fromkeys(ids, Trail(None, (None,) * len(self.system.hops)))
            trails.write(folder, unknown)
            document = _reconciliation(ids, {"cut": len(unknown)}, {}, [text_of(exc)])
            records.write_document(folder / run_folder.RECONCILIATION, document)
            raise

    def _gather(self, folder: Path, ids: Sequence[str], longest: float, console: Console) -> dict[str, Any]:
        end = time.monotonic() + longest
        with Interrupt() as interrupt, Bar(console, _("Entrega"), len(ids)) as bar:
            names = self.known_as(ids, longest, lambda: interrupt.asked)

            def waiting(found: Account) -> None:
                left = len(found.of(Fate.UNDER_WAY))
                bar.update(len(ids) - left, _("{n} en curso", n=count(left)))

            wait = max(0.0, end - time.monotonic())
            found = self.account(names.values(), wait, waiting=waiting, is_stopped=lambda: interrupt.asked)
            waiting(found)
        if self.system.tables.app and not self.system.tables.witness:
            Journals(self.system.journals).check()
        tasks = {hop.task: hop.title for hop in self.system.tables.hop} or hop_names(
            [hop.name for hop in path_of(found).hops]
        )
        times = ended(found, list(tasks))
        hops = list(tasks.values()) if times or self.system.tables.app else []
        request_trails = {
            request_id: _trail(found, found.request(name), times, len(hops)) for request_id, name in names.items()
        }
        trails.write(folder, request_trails)
        records.write_document(folder / run_folder.RECONCILIATION, self._reconciled(found, names, ids, list(tasks)))
        fields = {"interrupted": interrupt.asked and bool(found.of(Fate.UNDER_WAY)), "hops": hops}
        if self.system.tables.app:
            fields["made_with"] = {**provenance.of_load(), "application": versions(current(found.workers))}
        return fields

    def account(self, accepted: Collection[str], wait: float, **told_to: Any) -> Account:
        """Account for these requests. Raises like `settled`, but ConfigurationError for an unreadable journal."""
        journals, asked = self.question(accepted, wait)
        try:
            return settled(journals, asked, **told_to)
        except OSError as exc:
            raise ConfigurationError(in_words(exc)) from exc

    def question(self, accepted: Collection[str] | None, wait: float) -> tuple[Journals, Asked]:
        """Return the journals and query for `settled`. If `accepted` is None, cover every journalled request."""
        app, put, broker = self.system.tables.app, self.system.tables.put, self.system.broker
        witness, results = self._witnesses()
        if app is None:
            return Journals(()), Asked(witness=witness, accepted=accepted, wait=wait, results=results)
        return Journals(self.system.journals, app.ignore), Asked(
            broker.url, app.prefix, witness, accepted, app.longest, wait, self.system.parts,
            app.transport_options, broker.tls, [put.queue] if put.task else [], results,
        )  # fmt: skip

    def happened(self, start: int, end: int) -> tuple[str | None, list[Event]]:
        """Return the source and the faults injected between `start` and `end` (microseconds).

        An external system's own events, such as restarts, are not visible here.
        """
        events = event_log.between(fault_history.folder(self.settings.var_dir, self.system.file), start, end)
        return ("supervisor" if events else None), events

    def unknown(self, accepted: Collection[str], start: int, end: int) -> int:
        """Count the requests with journal activity between `start` and `end` (microseconds) not in `accepted`."""
        if (app := self.system.tables.app) is None:
            return 0
        journals = Journals(self.system.journals, app.ignore)
        journals.read()
        known, tasks = resolve(journals, self.known_as(list(accepted)).values(), start)
        active = {request_of(task_id, tasks) for task_id, task in tasks.items() if start <= task.at <= end}
        return len(active.difference(known.values()))

    def known_as(
        self, ids: Sequence[str], wait: float = 0.0, is_stopped: Callable[[], bool] = lambda: False
    ) -> dict[str, str]:
        """Map each response id to the id that journals and witnesses use; an unmapped id maps to itself.

        Polls for up to `wait` seconds, because a task may write the mapping row later.
        """
        names: dict[str, str] = {}
        query, end = self.system.tables.request.known_as, time.monotonic() + wait
        while query and (missing := set(ids) - names.keys()):
            pairs = rows(sources.database_of(query.database, self.system.folder), query.sql, missing)
            if any(len(pair) != 2 for pair in pairs):
                raise ConfigurationError(_("la consulta de [request.known_as] debe devolver dos columnas"))
            known = {canonical(id_text(own)): id_text(theirs) for own, theirs in pairs if theirs not in (None, "")}
            names |= {request: known[key] for request in missing if (key := canonical(request)) in known}
            if missing <= names.keys() or time.monotonic() >= end or is_stopped():
                break
            time.sleep(_POLL)
        return {request: names.get(request, request) for request in ids}

    def silent(self, request: str, tasks: Collection[str] = ()) -> Iterator[tuple[str, str]]:
        """Query each witness about a request and its `tasks`; yield its name and the problem, or "" if none."""
        for witness in self.system.tables.witness:
            try:
                trouble = (self._no_result if sources.reads_states(witness) else self._no_effect)(
                    witness, request, tasks
                )
            except (ConfigurationError, StoreUnavailable) as exc:
                trouble = str(exc)
            yield witness.title, trouble

    def _no_effect(self, witness: Witness, request: str, tasks: Collection[str]) -> str:
        answer = sources.effects_of(witness, self.system.folder, self.system.session)([request])
        names = {canonical(name) for name in (request, *tasks)}
        if any(times and canonical(name) in names for name, times in answer.items()):
            return ""
        unknown = _("no conoce «{id}»", id=request)
        why = (answer.unanswered.get(request) or answer.doubt or answer.hint) if isinstance(answer, Effects) else ""
        return f"{unknown}: {why}" if why else unknown

    def _no_result(self, witness: Witness, request: str, tasks: Collection[str]) -> str:
        results = Results([(witness.title, sources.backend_of(witness, self.system.folder))])
        states = set(results({request, *tasks}, with_children=not tasks).values())
        if states == {State.SUCCEEDED}:
            return ""
        return results.doubts[0] if results.doubts else _("«{id}» no consta como SUCCESS", id=request)

    def _witnesses(self) -> tuple[Together | None, Results | None]:
        """Return the witnesses that list effects, and the result backends."""
        effects, backends = [], []
        for witness in self.system.tables.witness:
            if sources.reads_states(witness):
                backends.append((witness.title, sources.backend_of(witness, self.system.folder)))
            else:
                effects.append(
                    (witness.title, witness.times, sources.effects_of(witness, self.system.folder, self.system.session))
                )
        together = Together([*effects, *self.extra], started=self.started)
        self.lacking = lambda: together.lacking
        return together if together.witnesses else None, Results(backends) if backends else None

    def _reconciled(
        self, found: Account, names: Mapping[str, str], ids: Sequence[str], tasks: Sequence[str]
    ) -> dict[str, Any]:
        """Convert an account to the reconciliation document that every run stores."""
        counts = Counter[str]()
        findings: dict[str, list[dict[str, Any]]] = defaultdict(list)
        lacking, contradictions = self.lacking(), found.contradictions
        is_misdirected = self._is_misdirected(found)
        for request_id, name in names.items():
            request = found.request(name)
            ending = found.endings[request]
            is_stray = is_misdirected and ending.fate is Fate.UNDER_WAY
            counts[_ENDS[Fate.INCOMPLETE if is_stray else ending.fate][0]] += 1
            kind = "altered" if request in contradictions else _FINDINGS.get(ending.fate)
            if kind is None:
                continue
            task = found.tasks.get(ending.task)
            hop = tasks.index(task.name) + 1 if task and task.name in tasks else 0
            witness = lacking.get(request, "celery-accounting")
            detail = told.where(ending, task)
            findings[kind].append({"id": request_id, "hop": hop, "detail": detail, "witness": witness, "count": 1})
        document = _reconciliation(ids, counts, findings, self._notes(found))
        return {**document, "partial": found.is_partial, "diagnoses": self._diagnoses(found, names)}

    def _diagnoses(self, found: Account, names: Mapping[str, str]) -> list[dict[str, Any]]:
        """Return the stored form of the findings, with the ids that the client saw. They need the journals."""
        diagnoses = diagnose(found) if self.system.tables.app and not self._is_misdirected(found) else []
        ids = {found.request(name): request_id for request_id, name in names.items()} if diagnoses else {}
        renamed = (replace(each, requests=tuple(ids.get(name, name) for name in each.requests)) for each in diagnoses)
        return [to_document(finding) for finding in renamed]

    def _is_misdirected(self, found: Account) -> bool:
        """Return whether our tasks may be queued on a broker the application does not use, which is not an outage."""
        if not self.system.tables.put.task or not any(doubt.source is Source.BROKER for doubt in found.doubts):
            return False
        return found.own_tasks.keys().isdisjoint(found.endings)

    def _notes(self, found: Account) -> list[str]:
        """Return the account's notes, except those that the file explains, and why requests are unknown."""
        tables = self.system.tables
        # The load generator publishes `[put] task` without a journal, as did earlier loads with other tasks, so those
        # publisher gaps are expected.
        tasks = found.own_tasks
        own = {task.name for task_id, task in tasks.items() if request_of(task_id, tasks) in found.endings}
        gaps = [gap for gap in found.gaps if gap.damage is not Damage.PUBLISHER or gap.name in own - {tables.put.task}]
        notes = told.notes(replace(found, gaps=gaps, strangers=found.strangers if tables.app else 0))
        unknown = told.places(found, Fate.INCOMPLETE)[:_CAUSES]
        return [*notes, *(joined(told.said(Fate.INCOMPLETE, len(ids)), ": ", cause) for cause, ids in unknown)]


def _reconciliation(
    ids: Sequence[str], ends: Mapping[str, int], findings: Mapping[str, Sequence[Any]], notes: Sequence[str]
) -> dict[str, Any]:
    document: dict[str, Any] = {"accepted": len(set(ids)), **{end: ends.get(end, 0) for end in run_folder.ENDS}}
    for kind in run_folder.FINDINGS:
        samples = list(findings.get(kind, ()))
        document[kind] = {"count": len(samples), "samples": samples[:_SAMPLES]}
    return {**run_folder.with_repeated(document, ids), "notes": list(notes)}


def _trail(found: Account, request: str, times: Mapping[str, Sequence[int]], hops: int) -> Trail:
    status = _ENDS[found.endings[request].fate][1]
    known = times.get(request, ()) if status is Status.AVAILABLE else ()
    return Trail(status, tuple(known[:hops]) or (None,) * hops)
