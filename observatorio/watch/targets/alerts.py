"""Follow the call center's answers, and build the alerts of all targets.

A receptor that is 90 % available fails one answer in ten. If answers fail independently with probability p, a false
flip starts at a given answer with probability (1 - p)·p^failures. The watcher examines at most RECENT of the call
center's answers per second (the latest ones, under load). With p = 0.1 and the default of 10 failures, that gives at
most 200 · 86,400 · 0.9 · 1e-10 = 0.0016 false flips per day: one in 1.8 years under constant load, or one in 1,700
years at one check every 5 s.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from math import inf
from typing import Literal, NotRequired, TypedDict

from comun.causes import SIMULATED, UNRECORDED, Cause, CauseJson, is_warning
from comun.checks import Check
from comun.config.targets import DEFAULT
from comun.i18n.language import _
from comun.ids import new_id, requested_at
from comun.messages import Status
from observatorio.watch.alerts.wording import build_message, format_local_time
from observatorio.watch.incidents import Incident, measure_interval
from observatorio.watch.targets.events import Event, make_event
from observatorio.watch.targets.state import NO_PAUSE, Flip, Pause, Severity, TargetState, Thresholds, apply_check


class Alert(TypedDict):
    """The JSON payload of a notification. Times are epoch seconds. Earlier releases queued only the first four keys."""

    kind: Literal["flip", "reminder", "removed", "monitoring"]
    status: str
    since: float
    text: str
    target: NotRequired[str]
    cause: NotRequired[CauseJson | None]  # on recovery, that of the incident that ends
    first_failure: NotRequired[float | None]  # of the incident
    detected: NotRequired[float | None]  # when the monitor decided on `status`
    escalated: NotRequired[float]  # the start of the real outage, if it followed a warning
    recovered: NotRequired[float]  # the end of the real outage, if a warning keeps the target down
    ended_outages: NotRequired[int]  # earlier ones of the incident
    began_as_outage: NotRequired[bool]  # the incident's warning came after its first outage
    address: NotRequired[str | None]  # without secrets
    duration: NotRequired[float | None]  # of the incident that ends
    resolved: NotRequired[bool]  # whether it closes the earlier alerts of its target
    message: NotRequired[str]  # for people, in the language of the environment


def apply_answers(
    receptor: TargetState,
    checks: Sequence[Check],
    thresholds: Thresholds,
    longest_gap: float = inf,
    pause: Pause = NO_PAUSE,
) -> tuple[TargetState, list[Flip]]:
    """Apply answers in arrival order, skipping those already processed. Return the new state and any flips.

    New answers are found by their position after `receptor.last`. Comparing ids or times would let one answer dated in
    the future hide all later ones.
    """
    flips: list[Flip] = []
    for check in _list_after(checks, receptor.last):
        receptor = replace(receptor, last=check.id)
        already_counted = check.status is Status.UNANSWERED and check.id <= receptor.overdue
        if check.status is not None and not already_counted:
            receptor, flip = apply_check(receptor, check, thresholds, longest_gap, pause)
            flips += flip
    return receptor, flips


def _list_after(checks: Sequence[Check], last_id: str | None) -> Sequence[Check]:
    """Return the checks that follow the one with this id; all of them if none has it."""
    for position, check in enumerate(checks):
        if check.id == last_id:
            return checks[position + 1 :]
    return checks


def apply_overdue_checks(
    receptor: TargetState, ids: Iterable[str], until: float, thresholds: Thresholds, longest_gap: float = inf
) -> tuple[TargetState, list[Flip]]:
    """Count each in-flight check requested before `until` (epoch seconds) as a failure, once.

    Used while the receptor is silent and checks miss their deadline. If the clock was set back, the marker of counted
    checks is ignored, so that it cannot hide newer ones.
    """
    flips: list[Flip] = []
    limit = new_id(int(until * 1e6), 0)
    counted_up_to = receptor.overdue if receptor.overdue < limit else ""
    for check_id in sorted(id_ for id_ in ids if counted_up_to < id_ < limit):
        unanswered = Check(check_id, Status.UNANSWERED, (requested_at(check_id),))
        receptor, flip = apply_check(receptor, unanswered, thresholds, longest_gap)
        receptor = replace(receptor, overdue=check_id)
        flips += flip
    return receptor, flips


def is_silent(arrived: Sequence[Check], until: float) -> bool:
    """Return whether `arrived` has no answer from the receptor at or after `until` (epoch seconds)."""
    return all(check.trail[-1] / 1e6 < until for check in arrived if check.status is not Status.UNANSWERED)


def is_reminder_due(receptor: TargetState, now: float, interval: float) -> bool:
    """Return whether a "still down" alert is due. An `interval` (seconds) of 0 disables repeats."""
    return receptor.is_down and (not receptor.said or 0 < interval <= now - receptor.said)


def build_flip_event(flip: Flip) -> Event:
    """Return the timeline event of a change of the call center from one known state to another."""
    before = (flip.before or Status.UNAVAILABLE).name.lower()
    after = flip.after.name.lower()
    return make_event(flip.at / 1e6, "flip", before=before, after=after)


def build_flip_alert(flip: Flip, target: str = DEFAULT, incident: Incident | None = None) -> Alert:
    """Return the alert for a flip. `incident` is the one that the flip opened or closed."""
    status = _(flip.after.text)
    is_up = flip.after is Status.AVAILABLE
    if target != DEFAULT:
        values = {"target": target, "status": status, "time": format_local_time(flip.at / 1e6)}
        text = _("El destino «{target}» está en el estado «{status}» desde {time}", **values)
    elif flip.before is None:
        text = _("El receptor de call center está en el estado «{status}»", status=status)
    else:
        text = build_flip_event(flip)["text"]
    cause = incident.cause if incident and is_up else flip.cause
    alert: Alert = {
        "kind": "flip",
        "status": flip.after.name.lower(),
        "since": flip.at / 1e6,
        "text": _append_cause(text, flip.cause),
        "target": target,
        "cause": cause.as_json() if cause else None,
        "first_failure": incident.first_failure if incident else None,
        "detected": (incident.closed if is_up else incident.detected) if incident else None,
    }
    return _add_escalation(alert, incident) if is_up else alert


def build_reminder(receptor: TargetState, target: str = DEFAULT) -> Alert:
    """Return the "still down" alert of a target, with the cause of its last failure."""
    status = receptor.status or Status.UNAVAILABLE
    incident = receptor.incident
    if target == DEFAULT:
        text = f"El receptor de call center sigue en el estado «{status.text}»"
    else:
        values = {"target": target, "status": _(status.text), "time": format_local_time(receptor.since / 1e6)}
        text = _("El destino «{target}» sigue en el estado «{status}» desde {time}", **values)
    alert: Alert = {
        "kind": "reminder",
        "status": status.name.lower(),
        "since": receptor.since / 1e6,
        "text": _append_cause(text, receptor.cause),
        "target": target,
        "cause": receptor.cause.as_json() if receptor.cause else None,
        "first_failure": incident.first_failure if incident and incident.is_open else receptor.since / 1e6,
        "detected": incident.detected if incident else None,
    }
    return _add_escalation(alert, incident if incident and incident.is_open else None)


def build_severity_alert(flip: Flip, incident: Incident) -> Alert:
    """Return the reminder that a real outage begins or ends. `incident` is as it was before the flip."""
    if flip.severity is Severity.OUTAGE:
        return build_escalation_alert(replace(incident, escalated=flip.at / 1e6, escalation_cause=flip.cause))
    warning = flip.cause or (incident.cause if is_warning(incident.cause) else incident.late_warning)
    state = TargetState(incident.status, round(incident.first_failure * 1e6), cause=warning, incident=incident)
    values = {"target": incident.target, "time": format_local_time(flip.at / 1e6)}
    text = _("El destino «{target}» funciona de nuevo desde {time}, con un aviso", **values)
    return {**build_reminder(state, incident.target), "text": _append_cause(text, warning), "recovered": flip.at / 1e6}


def build_escalation_alert(incident: Incident) -> Alert:
    """Return the reminder that a target, which was down only for a warning, has really failed."""
    since = round(incident.first_failure * 1e6)
    state = TargetState(incident.status, since, cause=incident.escalation_cause, incident=incident)
    return build_reminder(state, incident.target)


def build_removal_alert(incident: Incident, now: float) -> Alert:
    """Return the alert that closes the incident of a target that has left the targets file."""
    alert: Alert = {
        "kind": "removed",
        "status": "removed",
        "since": now,
        "text": _(
            "El destino «{target}» ya no está en el archivo de destinos: se cierra su alerta", target=incident.target
        ),
        "target": incident.target,
        "cause": incident.cause.as_json() if incident.cause else None,
        "first_failure": incident.first_failure,
        "detected": now,
    }
    return _add_escalation(alert, incident)


def _add_escalation(alert: Alert, incident: Incident | None) -> Alert:
    if incident and incident.escalated is not None:
        alert = {**alert, "escalated": incident.escalated}
    if incident and incident.ended_outages:
        alert = {**alert, "ended_outages": incident.ended_outages, "began_as_outage": bool(incident.late_warning)}
    return alert


def complete_alert(alert: Alert, address: str | None) -> Alert:
    """Add the target's address, the duration of an incident that ends, and the message for people."""
    is_resolved = alert["status"] in ("available", "removed")
    first_failure = alert.get("first_failure")
    duration = measure_interval(first_failure, alert["since"]) if is_resolved and first_failure else None
    alert = {**alert, "address": address, "duration": duration, "resolved": is_resolved}
    return {**alert, "message": build_message(alert)}


def _append_cause(text: str, cause: Cause | None) -> str:
    """Append the cause, unless it says nothing. The simulated call center's texts thus stay as they were released."""
    return text if cause is None or cause in (SIMULATED, UNRECORDED) else f"{text}: {cause.describe()}"
