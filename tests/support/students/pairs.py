"""Draw a before-and-after pair from a seed: a tactic that works, or a placebo that only changes something else."""

import random
from dataclasses import dataclass, replace

from experimento.stats.metrics import Benefit

_OPEN_LOAD = "--rate 60/s"  # a closed one cannot be shorter than 10 s


@dataclass(frozen=True)
class OwnSystem:
    """One side of a pair on `service.py`: its settings, its experiment file and its command. Times are seconds."""

    fault: str  # the arguments of `service.py inject`
    load: str  # options of `faults run`
    requirement: str
    usual_errors: float
    lasts: float = 3
    duration: float = 10
    repeat: int = 0  # 0: the fault is injected once
    seed: int = 0
    evidence: str = ""  # "confirm_url" or "count_by"
    has_fault_script: bool = False  # `inject` runs `break.sh`, which has the fault's arguments
    attempts: tuple[str, ...] = ("primary",)  # the replicas that the gateway tries
    patience: float = 0.2  # for each attempt
    watchdog: float = 0  # its period; 0 if there is none
    monitor: str = ""  # "ping" or "heartbeat"
    is_monitor_logged: bool = False  # otherwise it prints
    ping: float = 0.5  # the period; the third failure is an alarm
    silence: float = 0  # without a heartbeat, until the alarm; 0 if the primary sends none
    poll: float = 0.02
    timeout: float = 4  # for an alarm
    comment: str = ""  # at the end of `service.py`


@dataclass(frozen=True)
class Suite:
    """One side of a pair on the suite itself."""

    setting: str
    command: str


@dataclass(frozen=True)
class Pair:
    title: str
    before: OwnSystem | Suite
    after: OwnSystem | Suite
    benefit: Benefit | None  # what its tactic buys; None for a placebo


def draw_pair(seed: int) -> Pair:
    """Any 30 seeds in a row draw each row of `_KINDS` once."""
    draw, benefit = _KINDS[seed % len(_KINDS)]
    return Pair(draw.__name__.removeprefix("_draw_"), *draw(random.Random(f"pair {seed}")), benefit)


def _draw_system(rng, requirements):
    rate = f"--rate {rng.choice([40, 60])}/s"
    loads = [rate, f"{rate} --arrivals poisson", f"--threads {rng.choice([8, 12])} --pause 0.15s"]
    return OwnSystem(
        fault=f"{rng.choice(['kill', 'pause', 'fail'])} primary",
        load=rng.choice(loads),
        requirement=rng.choice(requirements),
        usual_errors=rng.choice([0, 0, 0.01, 0.03]),
        lasts=rng.choice([3, 3.5, 4]),
        seed=rng.randrange(1_000),
    )


def _draw_masking_test(rng):
    return _draw_system(rng, ["masked>=80%", "masked>=90%", "service>=90%", "failed<=25"])


def _draw_recovery_test(rng):
    return _draw_system(rng, ["time_without_service<2s", "time_without_service<2500ms"])


def _draw_detection_test(rng):
    system = _draw_system(rng, ["detection_p50<800ms", "misses==0"])
    return replace(
        system,
        repeat=rng.choice([6, 7]),
        duration=0,
        lasts=0,
        monitor="ping",
        ping=rng.choice([0.5, 0.6]),
        is_monitor_logged=rng.random() < 0.5,
        timeout=0.9 if system.requirement == "misses==0" else 4,
    )


def _edit_comment(system):
    """Change a file and no behaviour. A placebo that changes no file at all is too easy to tell."""
    return replace(system, comment="# Reviewed for the second delivery.")


# Tactics.


def _draw_failover(rng):
    before = replace(_draw_masking_test(rng), evidence=rng.choice(["confirm_url", "count_by"]))
    return before, replace(before, attempts=("primary", "spare"))


def _draw_retry(rng):
    before = replace(_draw_masking_test(rng), fault=f"fail primary {rng.choice([0.4, 0.6])}", evidence="confirm_url")
    return before, replace(before, attempts=("primary",) * rng.randint(5, 8))


def _draw_heartbeat(rng):
    before = _draw_detection_test(rng)
    return before, replace(before, monitor="heartbeat", silence=rng.choice([0.3, 0.4]))


def _draw_watchdog(rng):
    before = _draw_system(rng, ["time_without_service<2s", "time_without_service<3s", "service>=85%"])
    before = replace(before, lasts=rng.choice([4, 5]), duration=11, patience=rng.choice([0.2, 8]))
    return before, replace(before, watchdog=rng.choice([0.2, 0.3]))


# Placebos.


def _draw_mistyped_inject(rng):
    before = _draw_masking_test(rng)
    after = replace(before, fault=before.fault.replace("primary", "primry"))
    return before, _edit_comment(after) if rng.random() < 0.5 else after


def _draw_faint_fault_test(rng):
    """Draw no usual errors. Among them, no client can tell when a fault that fails 5 % of the requests ends."""
    return replace(_draw_masking_test(rng), usual_errors=0)


def _draw_other_inject(rng):
    before = _draw_faint_fault_test(rng)
    return before, _edit_comment(replace(before, fault=rng.choice(["kill spare", "fail primary 0.1"])))


def _draw_other_fault_script(rng):
    before = replace(_draw_faint_fault_test(rng), has_fault_script=True, evidence="confirm_url")
    return before, replace(before, fault=f"fail primary {rng.choice([0.05, 0.1])}")


def _draw_shorter_fault(rng):
    before = rng.choice([_draw_masking_test, _draw_recovery_test])(rng)
    return before, _edit_comment(replace(before, lasts=rng.choice([0.6, 0.8])))


def _draw_other_seed(rng):
    before = rng.choice([_draw_masking_test, _draw_detection_test])(rng)
    return before, _edit_comment(replace(before, seed=before.seed + 1))


def _draw_longer_load(rng):
    """The longer load dilutes the same outage."""
    before = replace(_draw_system(rng, ["service>=70%"]), load=_OPEN_LOAD, lasts=1, duration=3)
    return before, _edit_comment(replace(before, duration=20))


def _draw_load_that_sees_the_recovery(rng):
    """The first load ends during the fault."""
    before = replace(_draw_recovery_test(rng), load=_OPEN_LOAD, duration=4)
    return before, _edit_comment(replace(before, duration=10))


def _draw_other_repetitions(rng):
    """Three repetitions cannot prove a median, and seven can."""
    before = replace(_draw_detection_test(rng), requirement="detection_p50<3s", timeout=4, repeat=3)
    return before, _edit_comment(replace(before, repeat=7))


def _draw_share_test_with_monitor(rng):
    requirement = rng.choice(["service>=60%", "time_without_service<1s"])
    return replace(_draw_detection_test(rng), requirement=requirement, timeout=4, lasts=0.1)


def _draw_other_monitor(rng):
    """The tool undoes each fault at the alarm, so a faster monitor only seems to serve more requests."""
    before = _draw_share_test_with_monitor(rng)
    return before, replace(before, monitor="heartbeat", silence=0.3)


def _draw_slightly_faster_monitor(rng):
    before = replace(_draw_share_test_with_monitor(rng), monitor="heartbeat", silence=1.3)
    return before, replace(before, silence=1.08)


def _draw_faster_poll(rng):
    """The same monitor seems slow while the tool seldom reads it."""
    after = replace(_draw_detection_test(rng), requirement="detection_p50<800ms", timeout=4)
    after = replace(after, monitor="heartbeat", silence=0.3, is_monitor_logged=True)
    return replace(after, poll=rng.choice([1, 1.5])), after


def _draw_irrelevant_edit(rng):
    """Both sides may already have a watchdog."""
    before = rng.choice([_draw_masking_test, _draw_recovery_test])(rng)
    before = replace(before, watchdog=rng.choice([0, 0.3, 0.5]))
    return before, _edit_comment(before)


def _draw_suite_load(rng):
    return f"load --rate {rng.choice([60, 80])}/s --duration 6s --require 'reported>=90%'"


def _draw_other_receptor_model(rng):
    command = _draw_suite_load(rng)
    model = rng.choice(["bernoulli?p=0.7", "outages?mtbf=1s&mttr=0.5s&seed=7"])
    return Suite(f"RECEPTOR_MODEL={model}", command), Suite("RECEPTOR_MODEL=bernoulli?p=0.99", command)


def _draw_other_availability(rng):
    command = _draw_suite_load(rng)
    before, after = (f"RECEPTOR_AVAILABILITY={rng.choice(shares)}" for shares in ([0.7, 0.8], [0.98, 1]))
    return Suite(before, command), Suite(after, command)


_TACTICS = (
    *[(_draw_failover, Benefit.MASKING)] * 4,
    *[(_draw_retry, Benefit.MASKING)] * 2,
    *[(_draw_heartbeat, Benefit.DETECTION)] * 3,
    *[(_draw_watchdog, Benefit.RECOVERY)] * 3,
)
_PLACEBOS = (
    *(_draw_mistyped_inject, _draw_mistyped_inject, _draw_other_inject, _draw_other_fault_script),
    *(_draw_shorter_fault, _draw_other_seed, _draw_other_seed, _draw_longer_load, _draw_load_that_sees_the_recovery),
    *(_draw_other_repetitions, _draw_other_monitor, _draw_other_monitor, _draw_slightly_faster_monitor),
    *(_draw_faster_poll, _draw_irrelevant_edit, _draw_irrelevant_edit),
    *(_draw_other_receptor_model, _draw_other_availability),
)
_KINDS = (*_TACTICS, *((draw, None) for draw in _PLACEBOS))
