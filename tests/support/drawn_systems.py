"""Draw a system, sound or broken, from a seed. Its experiment file has only the keys that it must have.

A seed chooses the family, then the family's cases in turn, and chance chooses the rest.
"""

import random
from dataclasses import dataclass, replace
from itertools import product
from math import ceil, inf

from experimento.exits import Exit
from tests.support.drawn_service import Design

PUT = '[put]\nmethod = "POST"\nurl = "URL/jobs"\n'
ID = '[request]\nid = { json = "/id" }\n'
LOGIN = '[[setup]]\nmethod = "POST"\nurl = "URL/login"\ncapture = { token = { json = "/token" } }\n'
MONITOR = '[monitor]\nlog = "monitor.log"\ndown = "is DOWN"\nup = "is UP"\n'
QUERIES = {
    "sql": "SELECT id FROM shipments WHERE id IN :ids",
    "sql_distinct": "SELECT DISTINCT id FROM shipments WHERE id IN :ids",
    "sql_grouped": "SELECT id FROM shipments WHERE id IN :ids GROUP BY id",
    "sql_primary_key": "SELECT id FROM orders WHERE state = 'shipped' AND id IN :ids",
    "sql_unique_column": "SELECT id FROM receipts",
}
WITNESSES = {
    "file": 'file = "done.log"',
    "command": 'command = "cat done.log"',
    "url": 'url = "URL/jobs/{id}"\nwhere = { "/state" = "done" }',
    **{name: f'sql = "{query}"\ndatabase = "sqlite:///jobs.sqlite3"' for name, query in QUERIES.items()},
}
KEY = 'confirm_command = "test ! -e broken"\n'  # without it, another test's closing port leaves a miss undecided
_BRIEF_LOAD = "load --rate 100/s --duration 4s --settle 2s"  # the clock cannot skip while these witnesses are read
FAULTS = {  # `inject` and `undo`
    "flag": ("touch broken", "rm -f broken"),
    "nothing": ("true", "true"),
    "wrong_file": ("touch elsewhere", "rm -f elsewhere"),
    "kill": ("touch broken; kill -9 $(cat replica.pid)", "rm -f broken"),
    "pause": ("touch broken; kill -STOP $(cat replica.pid)", "kill -CONT $(cat replica.pid); rm -f broken"),
}


@dataclass(frozen=True)
class DrawnSystem:
    design: Design
    command: str
    right: Exit  # MET if it is sound and NOT_MET if it is broken; INCONCLUSIVE if no evidence can show which
    experiment: str = PUT  # `URL` stands for the service's. Empty: `init` writes the file
    share: float = 0.99  # of the requests, that must be served
    is_plain: bool = True  # the evidence should be enough for the right verdict
    is_random: bool = False  # chance decides which requests fail, so the run may be untypical


def _format_load(rate, requests=400):
    return f"load --rate {rate}/s --duration {ceil(requests / rate)}s"


def _draw_load(rng, requests=400):
    rate = rng.choice([20, 50, 100])
    closed = f"load --threads 20 --requests {requests // 20}"
    poisson = f"{_format_load(rate, 1.2 * requests)} --arrivals poisson --seed {rng.randrange(1_000)}"
    return rng.choice([_format_load(rate, requests), _format_load(rate, requests), poisson, closed])


def _format_witness(name):
    return f"{PUT}{ID}[[witness]]\n{WITNESSES[name]}\n"


def _format_fault(name):
    inject, undo = FAULTS[name]
    evidence = '[[process]]\nname = "replica"\npid_file = "replica.pid"\n' if name == "pause" else ""
    if name == "kill":  # nothing starts that replica again, so it cannot be a process of the file
        evidence = KEY
    return f'[[fault]]\nname = "crash"\ninject = "{inject}"\nundo = "{undo}"\n{evidence}'


def _choose_case(cases, number):
    return cases[number % len(cases)]


def draw_responses(rng, number):
    share, burst = _choose_case(
        [(0, 1), (0.001, 1), (0.01, 1), (0.011, 1), (0.05, 1), (0.3, 1), (0.001, 2), (0.01, 10), (0.03, 2), (0.1, 10)],
        number,
    )
    failure = rng.choice(["500", "503", "reset", "hang"])
    design = Design(latency=rng.choice([0.002, 0.2, 2.0]), failure=failure, failure_share=share, burst=burst)
    right = Exit.MET if share <= 0.01 else Exit.NOT_MET
    is_plain = share == 0 or (share >= 0.05 and burst == 1)
    return DrawnSystem(design, _draw_load(rng, 600), right, is_plain=is_plain, is_random=share > 0)


def draw_work(rng, number):
    queue = Design(overload="backlog", capacity=200)
    design, right = _choose_case(
        [
            (Design(), Exit.MET),
            (Design(work_time=rng.choice([3.0, 10.0, 20.0])), Exit.MET),
            (replace(queue, worker_dead_for=rng.choice([5.0, 15.0])), Exit.MET),
            (replace(queue, worker_dead_for=rng.choice([44.0, 55.0])), Exit.NOT_MET),
            (Design(work_time=rng.choice([35.0, 50.0])), Exit.NOT_MET),
            (Design(lost_share=rng.choice([0.03, 0.3])), Exit.NOT_MET),
        ],
        number,
    )
    # The clock cannot skip while a command runs, so that witness gets only the short runs.
    kinds = ["file", "sql", "sql_primary_key", "url"] + ["command"] * 2 * (design == Design())
    witness = _choose_case(kinds[::-1], number // 6)
    return DrawnSystem(replace(design, witness=witness), _draw_load(rng), right, _format_witness(witness))


def draw_pending_states(rng, number):
    hides_unknown_jobs, has_where, lost_share = _choose_case(
        list(product([True, False], [False, True], [0.0, 0.3, 1.0])), number
    )
    state = rng.choice(["PENDING", "queued", "in_progress", "FAILURE" if lost_share else "pendiente"])
    design = Design(witness="url", waiting_state=state, hides_unknown_jobs=hides_unknown_jobs, lost_share=lost_share)
    experiment = _format_witness("url") if has_where else f'{PUT}{ID}[[witness]]\nurl = "URL/jobs/{{id}}"\n'
    is_plain = lost_share < 1 if has_where else not (hides_unknown_jobs or lost_share)
    right = Exit.NOT_MET if lost_share else Exit.MET
    return DrawnSystem(design, _BRIEF_LOAD, right, experiment, is_plain=is_plain)


def draw_empty_readings(rng, number):
    """The witness is a command that prints nothing once, and yet exits with 0."""
    earlier_jobs, lost_share, empty_run = _choose_case(
        list(product([1_000, 0], [0.3, 0.0], [1, rng.randint(2, 3), rng.randint(4, 9)])), number
    )
    design = Design(witness="command", earlier_jobs=earlier_jobs, lost_share=lost_share)
    command = f"echo >> readings; test $(wc -l < readings) -eq {empty_run} || cat done.log 2>/dev/null || true"
    experiment = f'{PUT}{ID}[[witness]]\ncommand = "{command}"\n'
    right = Exit.NOT_MET if lost_share else Exit.MET
    is_plain = not (earlier_jobs and lost_share)  # an id that the log had before proves no loss
    return DrawnSystem(design, _BRIEF_LOAD, right, experiment, is_plain=is_plain)


def draw_repeats(rng, number):
    witness = _choose_case(list(WITNESSES), number)
    repeated_share = _choose_case([1.0, 0.0, 0.05], number // len(WITNESSES))
    if witness not in ("file", "command", "sql"):  # it shows one effect, however many there are
        right = Exit.INCONCLUSIVE
    else:
        right = Exit.NOT_MET if repeated_share else Exit.MET
    command = f"{_format_load(rng.choice([50, 100]))} --require duplicated==0"
    return DrawnSystem(Design(witness=witness, repeated_share=repeated_share), command, right, _format_witness(witness))


def draw_connections(rng, number):
    design, right = _choose_case(
        [
            (Design(replicas=2), Exit.MET),
            (Design(is_single_threaded=True, is_keep_alive=False), Exit.MET),
            (Design(is_single_threaded=True), Exit.MET),
            (Design(fails_on_reuse=True, failure=rng.choice(["500", "503", "reset", "hang"])), Exit.NOT_MET),
            (
                Design(has_dead_replica=True, replicas=rng.randint(2, 4), failure=rng.choice(["502", "reset"])),
                Exit.NOT_MET,
            ),
        ],
        number,
    )
    rate = _choose_case([20, 2, 5, 10, 50, 100], number // 5)
    return DrawnSystem(design, _format_load(rate), right)


def draw_logins(rng, number):
    login, session, failure_share = _choose_case(
        [
            ("same_key", rng.choice([1.5, 3.0]), 0.0),
            ("new_key", rng.choice([1.5, 3.0]), 0.0),
            ("same_key", rng.choice([3.0, inf]), 0.2),
            ("new_key", rng.choice([3.0, inf]), 0.2),
        ],
        number,
    )
    latency = rng.choice([0.002, 0.05, 0.2])
    design = Design(latency=latency, login=login, session=session, failure="401", failure_share=failure_share)
    experiment = LOGIN + PUT + 'headers = { Authorization = "Bearer {token}" }\n'
    return DrawnSystem(design, _draw_load(rng), Exit.NOT_MET if failure_share else Exit.MET, experiment)


def draw_init(_rng, number):
    failure_share = _choose_case([0.0, 0.2, 1.0], number)
    design = Design(failure="ok_false", failure_share=failure_share)
    return DrawnSystem(design, _format_load(50), Exit.NOT_MET if failure_share else Exit.MET, experiment="")


def draw_capacity(rng, number):
    design = _choose_case(
        [
            Design(overload="queue"),
            Design(overload="refuse"),
            Design(overload="queue", latency=2.0),
            Design(overload="backlog", witness="file"),
            Design(overload="backlog", witness="sql", work_time=2.0),
        ],
        number,
    )
    experiment = _format_witness(design.witness) if design.witness else PUT
    command = "capacity --by rate --require service>=95%"
    return DrawnSystem(replace(design, capacity=rng.randint(30, 60)), command, Exit.MET, experiment)


def _make_masking(design, fault, right):
    command = "faults run crash --rate 25/s --duration 20s --require masked>=90%"
    tables = _format_witness(design.witness) if design.witness else PUT
    return DrawnSystem(design, command, right, tables + _format_fault(fault), share=0.9)


def draw_shown_faults(rng, number):
    design, fault, right = _choose_case(
        [
            (Design(), "kill", Exit.MET),
            (Design(), "pause", Exit.MET),
            (Design(takeover=inf), "flag", Exit.NOT_MET),
            (Design(takeover=3.0), "kill", Exit.NOT_MET),
            (Design(witness=rng.choice(["file", "sql"])), "flag", Exit.MET),  # the work waits, within its deadline
        ],
        number,
    )
    design = replace(design, latency=rng.choice([0.002, 0.2]), failure=rng.choice(["503", "reset"]))
    return _make_masking(design, fault, right)


def draw_unshown_faults(rng, number):
    design, fault = _choose_case(
        [
            (Design(takeover=inf), "nothing"),
            (Design(takeover=inf, latency=2.0), "wrong_file"),  # its requests were as slow before the fault
            (Design(takeover=inf, failure_share=0.01), "nothing"),  # and these failed as often
            (Design(takeover=0.0, latency=rng.choice([0.002, 0.2])), "flag"),  # masked, but nothing shows that
        ],
        number,
    )
    return replace(_make_masking(design, fault, Exit.INCONCLUSIVE), is_random=design.failure_share > 0)


def draw_monitors(rng, number):
    missed_faults = (rng.randint(1, 2),)
    design, tables, right = _choose_case(
        [
            (Design(), _format_fault("flag"), Exit.MET),
            (Design(takeover=inf), PUT + _format_fault("flag"), Exit.MET),
            (Design(takeover=inf, missed_faults=missed_faults), PUT + _format_fault("flag") + KEY, Exit.NOT_MET),
            (Design(takeover=inf), PUT + _format_fault("nothing"), Exit.INCONCLUSIVE),
            (Design(), _format_fault("wrong_file"), Exit.INCONCLUSIVE),
        ],
        number,
    )
    repetitions = 2 if right is Exit.INCONCLUSIVE else 6  # without an alarm, each one waits for the whole timeout
    command = f"faults run crash --repeat {repetitions} --require misses==0 --require detection_p50<2s"
    command += " --rate 10/s" * (PUT in tables)
    return DrawnSystem(design, command, right, tables + MONITOR, share=0.0)


FAMILIES = {  # how each is drawn, and how many of every 224 seeds it takes
    "responses": (draw_responses, 40),
    "work": (draw_work, 36),
    "repeats": (draw_repeats, 24),
    "connections": (draw_connections, 30),
    "logins": (draw_logins, 24),
    "init": (draw_init, 6),
    "capacity": (draw_capacity, 10),
    "shown_faults": (draw_shown_faults, 10),
    "unshown_faults": (draw_unshown_faults, 10),
    "monitors": (draw_monitors, 10),
    "pending_states": (draw_pending_states, 12),
    "empty_readings": (draw_empty_readings, 12),
}
_SLOTS = [(family, number) for family, (_draw, size) in FAMILIES.items() for number in range(size)]


def get_family(seed: int) -> str:
    return _SLOTS[seed % len(_SLOTS)][0]


def draw_system(seed: int) -> DrawnSystem:
    family, number = _SLOTS[seed % len(_SLOTS)]
    draw, _size = FAMILIES[family]
    return draw(random.Random(seed), number)
