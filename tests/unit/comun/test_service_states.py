"""A service that is down is named before the line that calls it."""

import json

import pytest

from comun.store.role_errors import ErrorKind, RoleError, describe_errors
from comun.store.service_states import ServiceReport, ServiceState, decode_services

READY = ServiceReport("standby", ServiceState.READY, "standby.log", 0.0)


@pytest.mark.parametrize(
    ("sightings", "kind", "is_named", "blames_code"),
    [
        ({}, ErrorKind.RAISED, False, True),
        ({90: "down"}, ErrorKind.RAISED, True, False),
        ({90: "paused"}, ErrorKind.STUCK, True, False),
        ({99: "down", 101: "ready"}, ErrorKind.RAISED, True, False),  # it came back before the test ended
        ({99: "down", 101: "ready", 105: "down", 106: "ready"}, ErrorKind.RAISED, True, False),  # a crash loop
        ({10: "down", 11: "ready"}, ErrorKind.RAISED, False, True),  # long before the error
        ({10: "down", 11: "ready", 200: "down", 201: "ready"}, ErrorKind.RAISED, False, True),  # and long after it
        ({99: "starting", 101: "ready"}, ErrorKind.RAISED, False, True),  # a reload is no outage
        ({90: "down"}, ErrorKind.NOT_REGISTERED, True, True),  # no service causes that
    ],
)
def test_the_code_is_blamed_unless_a_service_was_missing(sightings, kind, is_named, blames_code):
    service = READY
    for moment, state in sightings.items():
        service = service.enter(ServiceState(state), moment)
    error = RoleError("callcenter", kind, "TimeoutError", ["app.py:30"], at=100.0, loaded=0.0)
    messages = describe_errors([error], ["callcenter"], [service])
    assert ("«standby»" in messages[0]) == is_named
    assert ("Corrija el código" in " ".join(messages)) == blames_code
    assert "app.py:30" in " ".join(messages)


def test_damaged_reports_and_those_of_an_earlier_run_are_skipped():
    reports = [READY._replace(name="removed", at=10.0), READY._replace(at=100.0)]
    reply = {report.name: json.dumps(report._asdict()) for report in reports} | {"damaged": "[]"}
    assert [service.name for service in decode_services(reply)] == ["standby"]
