"""Cross the tactics with faults and requirements."""

import random
import shlex
from dataclasses import dataclass
from itertools import product

from tests.support.students.tactics import API_TACTICS, MISTAKES, PLACES, Edit, write_edit

_SPARE = """
[services.spare]
command = "celery -A {package}.app.celery worker --loglevel=info --pool=solo -Q {queue}"
ready_text = " ready."
"""
_PACKAGE_BY_QUEUE = {"callcenter": "receptor_de_callcenter", "platform": "plataforma_de_mensajes", "monitor": "monitor"}
_UP = "python -m experimento up"
_UP_VOTING = f"RECEPTOR_MODEL=python:examples.voting.voter:vote {_UP} --services examples/voting/services.toml"
_NO_FAULT = ""
_FAULTS = (
    *("receptor-down", "receptor-down", "receptor-down", "receptor-malformed", "receptor-hanging", "receptor-slow"),
    *("callcenter-pause", "platform-kill", "monitor-pause", _NO_FAULT),
)
# Any 40 seeds in a row try each of these once.
_PLACED_TACTICS = (
    *product(MISTAKES, PLACES),
    *product(API_TACTICS, ["api"]),
    *product(["spare"], _PACKAGE_BY_QUEUE),
    ("replicas", "replica-2"),
    ("filter", "result"),
)
_STRIDE = 7  # has no factor in common with their number, so neighbouring seeds differ in tactic and place


@dataclass(frozen=True)
class Case:
    """What a student changes, and how they test it."""

    title: str
    edit: Edit | None
    command: str  # the arguments of `python -m experimento`
    up: str = _UP
    deadline: int = 30  # seconds

    @property
    def edits_result_view(self) -> bool:
        """Whether the tactic is in `GET /status/<id>`, which the suite does not ask during a load."""
        return self.edit is not None and self.edit.file == PLACES["result"].file


def draw_case(seed: int) -> Case:
    rng = random.Random(seed)
    tactic, place = _PLACED_TACTICS[seed * _STRIDE % len(_PLACED_TACTICS)]
    if tactic in ("spare", "replicas"):
        command = _draw_command(rng, f"{place}-{rng.choice(['pause', 'kill'])}")
        if tactic == "replicas":
            return Case("three replicas", None, command, _UP_VOTING)
        services = Edit("spare.toml", appended=_SPARE.format(package=_PACKAGE_BY_QUEUE[place], queue=place))
        return Case(f"spare of {place}", services, command, f"{_UP} --services spare.toml", deadline=2)

    numbers = {
        "retries": rng.randint(1, 4),
        "failures": rng.choice([3, 5, 8, 20]),
        "seconds": rng.choice([1, 3, 10, 20]),
        "limit": rng.choice([80, 150, 400]),
    }
    is_mistaken = tactic in MISTAKES and rng.random() < 0.25
    edit = write_edit(tactic, place, is_mistaken=is_mistaken, **numbers)
    title = f"{'mistaken ' * is_mistaken}{tactic} in {place}"
    return Case(title, edit, _draw_command(rng, rng.choice(_FAULTS)), deadline=rng.choice([3, 30]))


def _draw_command(rng: random.Random, fault: str) -> str:
    requirements = [
        f"reported>={rng.choice([70, 85, 95, 99])}%",
        rng.choice(["service>=99%", "service>=90%", "failed==0"]),
    ]
    words = ["load", "--duration", "10s"]
    if fault:
        words = ["faults", "run", fault, "--here"]
        requirements = [f"masked>={rng.choice([80, 90, 95, 99])}%", *rng.sample(requirements, rng.randint(0, 2))]
    words += ["--rate", "100/s", "--settle", "10s"]
    return shlex.join([*words, *(f"--require={requirement}" for requirement in requirements)])


_DOWN = "faults run receptor-down --here --rate 100/s --require 'masked>=99%'"
_PAUSED_REPLICA = "faults run replica-1-pause --here --pause 1s --require 'masked>=99%'"
_LOAD = "load --threads 100 --requests 6 --settle 10s --require 'reported>=99%'"
_SHORT = "faults run platform-pause --here --rate 100/s --duration 16s --require 'masked>=99%'"
_BREAKER = write_edit("breaker", "receptor", failures=5, seconds=10)
NAMED_CASES = {
    case.title: case
    for case in (
        Case("breaker", _BREAKER, _DOWN),
        Case("paused-replica", None, _PAUSED_REPLICA, _UP_VOTING),
        Case("only-good-answers", write_edit("filter", "receptor"), _LOAD),
        Case("only-logged", write_edit("optimism", "log"), _LOAD),
        Case("repeated-breaker", _BREAKER, f"{_DOWN} --repeat 2"),
        Case("repeated-pause", None, f"{_DOWN} --repeat 2".replace("receptor-down", "platform-pause")),
        Case("short-baseline", None, _SHORT),
        Case("degradation", write_edit("degradation", "receptor", seconds=10), _DOWN),
        Case("short-degradation-in-result", write_edit("degradation", "result", seconds=3), _DOWN),
    )
}


def find_case(name: str) -> Case:
    """Return a named case, or that of a seed."""
    return NAMED_CASES.get(name) or draw_case(int(name))
