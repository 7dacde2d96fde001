"""Telling the web server's work for the request from its work for another client."""

from collections import Counter
from types import SimpleNamespace

import pytest

from celery_accounting.effects.record import Effect, EffectKind, Operation
from celery_proof.proof.compare.actors import Actors, WebProfile
from celery_proof.proof.model.evidence import Observation

EFFECTS = {
    "insert": Effect(EffectKind.SQL, "orders", ("views.py:1",)),
    "publish": Effect(EffectKind.PUBLISH, "ship", ("views.py:2",)),
    "visit": Effect(EffectKind.SQL, "visits", ("views.py:9",)),
}
SITES = [EFFECTS["insert"].site, EFFECTS["publish"].site]


@pytest.mark.parametrize(
    ("early", "was_killed", "late", "parties", "has_overlap"),
    [
        ("insert publish", False, "insert publish visit", "own own client client background", False),
        ("insert", True, "insert publish", "own client client", False),  # it does not make up for the publication
        ("insert", True, "publish", "own own", False),  # the restarted server finishes the request
        ("insert insert publish", False, "publish", "own client own client", True),
    ],
)
def test_another_request_begins_with_the_usual_first_effect(early, was_killed, late, parties, has_overlap):
    names = f"{early} {late}".split()
    observation = Observation(
        has_id=not was_killed,
        operations=[Operation("web", number, 0, True, [EFFECTS[name]]) for number, name in enumerate(names)],
        operations_before_response=len(early.split()),
        operations_before_fault=len(early.split()),
    )
    actors = Actors(observation, WebProfile(Counter(SITES), SITES))

    assert [actors.identify(position).party.name.lower() for position in range(len(names))] == parties.split()
    assert actors.has_overlap is has_overlap


def test_a_marked_request_that_failed_early_gets_nothing_of_another_client():
    marked = Operation("web", 1, 0, True, [EFFECTS["visit"]], run="token")
    others = [Operation("web", 2, 0, True, [EFFECTS[name]]) for name in ("publish", "insert")]
    events = [SimpleNamespace(task=task, name="ship", parent="", kind="received") for task in ("ours", "theirs")]
    observation = Observation(
        events=events, own_tasks={}, operations=[marked, *others], marked_tasks={"ours"}, excluded_names=()
    )
    actors = Actors(observation, WebProfile(Counter(SITES), SITES))

    assert [actors.identify(position).party.name for position in range(3)] == ["OWN", "CLIENT", "CLIENT"]
    assert actors.tasks == {"ours": "ship"}
