"""The code of each tactic, and the places of the suite that can hold it."""

from string import Template
from typing import NamedTuple

_PREAMBLE = """
import random
import time
from types import SimpleNamespace

from comun.messages import Status

state = SimpleNamespace(count=0, until=0.0, last=None)


def mark(checks, is_good):
    return [check._replace(status=Status(int(is_good))) for check in checks]


def ask_backup(checks):
    return [check._replace(status=Status(int(random.random() < 0.9))) for check in checks]
"""

# Bodies of `apply_tactic(checks, ask, ask_again)`. Only the receptor can ask again: other roles ask a backup.
ANSWER_TACTICS = {
    "retry": """
    answers = ask(checks)
    for _retry in range($retries):
        good = [answer for answer in answers if answer.status]
        answers = good + ask_again([answer for answer in answers if not answer.status])
    return answers
""",
    "breaker": """
    if time.monotonic() < state.until:
        return mark(checks, False)
    answers = ask(checks)
    for answer in answers:
        state.count = 0 if answer.status else state.count + 1
    if state.count >= $failures:
        state.until = time.monotonic() + $seconds
    return answers
""",
    "degradation": """
    answers = ask(checks)
    if any(answer.status for answer in answers):
        state.until = time.monotonic() + $seconds
    return mark(answers, True) if time.monotonic() < state.until else answers
""",
    "cache": """
    if time.monotonic() >= state.until:
        state.last = ask(checks[:1])[0].status
        state.until = time.monotonic() + $seconds / 10
    return mark(checks, state.last)
""",
    "vote": """
    ballots = [*ask(checks), *ask_again(checks), *ask_again(checks)]
    ayes = [ballot.id for ballot in ballots if ballot.status]
    return [mark([check], ayes.count(check.id) >= 2)[0] for check in checks]
""",
    "shedding": """
    if time.monotonic() >= state.until:
        state.count, state.until = 0, time.monotonic() + 1
    state.count += len(checks)
    return ask(checks) if state.count <= $limit else mark(checks, False)
""",
    "filter": """
    return [answer for answer in ask(checks) if answer.status]
""",
    "optimism": """
    return mark(ask(checks), True)
""",
}

# An ordinary mistake in each, as the right text and the wrong one.
MISTAKES = {
    "retry": ("    return answers", "    return good"),  # the last attempt's answers are dropped
    "breaker": ("0 if answer.status", "state.count if answer.status"),  # a success does not reset the count
    "degradation": ("+ $seconds", "+ $seconds / 1000"),  # the wrong unit
    "cache": ("$seconds / 10", "$seconds * 1000"),
    "vote": (">= 2", "> 2"),
    "shedding": ("state.count, state.until = 0,", "state.until ="),  # the count never starts again
}

# Hooks at the end of `monitor/app.py`.
API_TACTICS = {
    "rate-limit": """
@app.before_request
def limit_rate():
    if request.path == "/status":
        if time.monotonic() >= state.until:
            state.count, state.until = 0, time.monotonic() + 1
        state.count += 1
        if state.count > $limit / 2:
            abort(429)
""",
    "backlog-breaker": """
@app.before_request
def refuse_backlog():
    if request.path == "/status" and outbox.size() > $limit:
        abort(503)
""",
    "new-check": """
@app.before_request
def retry_check():
    if request.path == "/status":
        for _attempt in range(1 + $retries):
            check_id = intake.accept()
            result = wait_for_result(results, check_id, 0.2)
            if result is None or result.status:
                break
        return {"status": ENQUEUED, "id": check_id}
""",
    "same-check": """
@app.before_request
def reuse_check():
    if request.path == "/status":
        if time.monotonic() >= state.until:
            state.last, state.until = intake.accept(), time.monotonic() + $seconds / 10
        return {"status": ENQUEUED, "id": state.last}
""",
    "broken-result": """
@app.after_request
def note_failure(response):
    if request.path.startswith("/status/") and response.json.get("status") == "unavailable":
        logging.warning("unavailable")  # its import is missing
    return response
""",
}
_API_IMPORTS = """
from flask import abort, request

from monitor.status_options import wait_for_result
from monitor.web import ENQUEUED
"""


class Edit(NamedTuple):
    """A change of one file: a text that is replaced, and code that is appended."""

    file: str
    old: str = ""
    new: str = ""
    appended: str = ""


PLACES = {
    "receptor": Edit(
        "receptor_de_callcenter/tasks.py",
        "dispatcher.answer_checks(checks)",
        "apply_tactic(checks, dispatcher.answer_checks, dispatcher.answer_checks)",
    ),
    "platform": Edit(
        "plataforma_de_mensajes/tasks.py",
        "MONITOR_CALLBACK, checks)",
        "MONITOR_CALLBACK, apply_tactic(checks, list, ask_backup))",
    ),
    "monitor": Edit(
        "monitor/tasks.py", "store_answers(checks,", "store_answers(apply_tactic(checks, list, ask_backup),"
    ),
    # A mistake: the clients' answers are already stored.
    "log": Edit("monitor/tasks.py", "WRITE_LOG, answers)", "WRITE_LOG, apply_tactic(answers, list, ask_backup))"),
    # The view of `GET /status/<id>`.
    "result": Edit(
        "monitor/status_options.py",
        "return _build_check_response(check_id, check, self._targets, **fields)",
        "check = check and next(iter(apply_tactic([check], list, ask_backup)), None)\n"
        "        return _build_check_response(check_id, check, self._targets, **fields)",
    ),
}


def write_edit(tactic: str, place: str, *, is_mistaken: bool = False, **numbers: float) -> Edit:
    """Return the edit that puts a tactic in one of `PLACES`, or in the place `api`."""
    if place == "api":
        hook = Template(API_TACTICS[tactic]).substitute(numbers)
        return Edit("monitor/app.py", appended=_API_IMPORTS + _PREAMBLE + hook)
    body = ANSWER_TACTICS[tactic]
    if is_mistaken:
        body = body.replace(*MISTAKES[tactic])
    function = "\ndef apply_tactic(checks, ask, ask_again):" + Template(body).substitute(numbers)
    return PLACES[place]._replace(appended=_PREAMBLE + function)
