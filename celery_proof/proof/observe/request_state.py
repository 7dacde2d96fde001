"""Ask the journals, the broker and the witnesses what became of a request."""

import time
from dataclasses import replace

from celery_proof.proof.model.evidence import NO_CRASH, Branch, Crash, RequestState
from celery_proof.proof.model.points import BASELINE
from celery_proof.proof.observe.probe import CONFIRMATION, NOTHING_DUE, DueDeliveries, Probe
from celery_proof.proof.observe.request_log import REREAD_INTERVAL
from experimento.account.collect import AccountQuery, take_account
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.findings import diagnose
from experimento.journal.trace import Trace


def wait_for_state(probe: Probe, crash: Crash = NO_CRASH, due: DueDeliveries = NOTHING_DUE) -> RequestState:
    """Wait for the request to settle, and return the evidence of the journals, broker and witnesses.

    Raises ConfigurationError or StoreUnavailable.
    """
    snapshots: list[RequestState] = []

    def has_final_snapshot() -> bool:
        if not probe.has_settled(crash, due):
            return False
        if snapshots:
            time.sleep(REREAD_INTERVAL)
        snapshot = take_snapshot(probe, crash)
        snapshots.append(snapshot)
        if probe.has_only_postponed_tasks:  # nothing more will happen
            return True
        endings = [snapshot.ending, *(branch.ending for branch in snapshot.others)]
        is_still_settled = probe.has_settled(crash, due)
        return is_still_settled and all(_is_final(probe, ending, crash) for ending in endings)

    if probe.wait(has_final_snapshot):
        return snapshots[-1]
    state = take_snapshot(probe, crash)
    if crash.task and not probe.has_settled(crash, due):  # a delivery that was due never came
        return replace(state, ending=Ending(Outcome.UNDER_WAY, Reason.MOVING))
    return state


def _is_final(probe: Probe, ending: Ending, crash: Crash) -> bool:
    """Return whether more waiting would not change a branch's ending."""
    if ending.fate.is_done or ending.fate is Outcome.FAILED:
        return True
    is_crashed_task = ending.task == crash.task
    is_confirmed = probe.silence > CONFIRMATION
    if ending.fate is Outcome.UNDER_WAY:
        return is_crashed_task and crash.is_dropped and is_confirmed
    return is_crashed_task or is_confirmed


def take_snapshot(probe: Probe, crash: Crash = NO_CRASH) -> RequestState:
    """Return the present evidence about the request and its siblings. Raises as `wait_for_state` does."""
    request_id = probe.journal_id or probe.id
    query = _build_query(probe, request_id, crash)
    account = take_account(probe.journals, query)
    request = account.request(request_id)
    effects = None
    if query.witness:
        effects = query.witness([request_id]).get(request, 0)
    task_state = None
    if query.results and crash.task:
        task_state = query.results({crash.task}, with_children=False).get(crash.task)
    branches = _account_branches(probe, query)
    probe.read()
    state = RequestState(
        probe.events,
        account.endings[request],
        findings=diagnose(account),
        effects=effects,
        is_counted_by_witness=bool(effects) and getattr(query.witness, "counts", False),
        has_backend=query.results is not None,
        task_state=task_state,
    )
    if not branches:
        return state
    if not probe.has_id:
        is_doubted = bool(getattr(query.witness, "doubts", ()))
        state = replace(state, ending=_judge_by_effects(effects, is_doubted=is_doubted), findings=())
    return state.add_branches(crash, branches)


def _build_query(probe: Probe, request_id: str, crash: Crash) -> AccountQuery:
    """Return the query for the request's account. The ids of its siblings' tasks are aliases of its own."""
    sibling_ids = [sibling.task for sibling in probe.siblings]
    sibling_tasks = Trace.of("", probe.entries, *sibling_ids, *probe.list_ticks()).tasks
    aliases = dict.fromkeys(sibling_tasks, request_id)
    sources = replace(probe.sources, aliases=aliases, has_baseline=crash.point != BASELINE)
    _journals, query = sources.question([request_id], 0.0)
    postponed = probe.postponed_tasks
    parts = [part._replace(optional=True) if part.task in postponed.values() else part for part in query.parts]
    return replace(query, parts=parts, omitted_tasks=postponed)


def _account_branches(probe: Probe, query: AccountQuery) -> list[Branch]:
    """Return the branch with the request's id and then each sibling's, judged by the journals alone.

    The list is empty if the request has no siblings.
    """
    # If the publisher keeps a journal, a missing sibling was certainly not published by this request.
    missing_names = () if probe.has_journal else probe.missing_siblings
    if not (probe.siblings or missing_names):
        return []
    branches = []
    roots = [sibling.task for sibling in probe.siblings]
    if probe.has_id:
        roots.insert(0, probe.journal_id)
    else:
        branches.append(Branch(tasks={}, ending=Ending(Outcome.DONE)))

    journal_query = replace(query, accepted=roots, witness=None, parts=(), results=None)
    account = take_account(probe.journals, journal_query)
    findings = diagnose(account)
    root_by_request = {account.request(root): root for root in roots}
    for request, root in root_by_request.items():
        tasks = Trace.of(root, probe.entries).tasks
        branch_findings = [finding for finding in findings if request in finding.requests]
        branches.append(Branch(tasks, account.endings[request], branch_findings))
    never_sent = Ending(Outcome.INCOMPLETE, Reason.NEVER_SENT)
    return branches + [Branch({"": name}, never_sent) for name in missing_names]


def _judge_by_effects(effects: int | None, *, is_doubted: bool) -> Ending:
    """Return the ending of a request whose id only the witnesses know. The judge deals with a repeated effect."""
    if effects != 0:
        return Ending(Outcome.DONE)
    if is_doubted:
        return Ending(Outcome.INCOMPLETE, Reason.WITNESS_DOUBTED)
    return Ending(Outcome.LOST, Reason.NO_EFFECT)
