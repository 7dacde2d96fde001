"""`faults run` judges drawn failovers on simulated time, and no verdict contradicts what really happened.

The drawn services fail only under their fault, and their monitors raise no false alarm. A confidence interval contains
its own sample's share, so no error rate excuses a contradiction here. `SEEDS=17,40-49` reruns chosen seeds.
"""

import re
import shutil
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from itertools import pairwise
from math import inf

import pytest

from experimento.exits import Exit
from experimento.stats.verdict import Verdict
from tests.support.drawn_failover import (
    MONITOR_TIMEOUT,
    Episode,
    Experiment,
    Failure,
    Key,
    Report,
    draw_experiment,
    draw_marked_experiment,
)
from tests.support.seeds import read_seeds
from tests.support.simulated_experiment import Trial, run_trial

MOST_RERUNS = 3  # each follows the advice of the run before it
QUICK_SEEDS = range(5)
QUICK_MARKED_SEEDS = (0, 3)
ALL_SEEDS = read_seeds("0-299,582,726")
SEEDS = [seed if seed in QUICK_SEEDS else pytest.param(seed, marks=pytest.mark.extended) for seed in ALL_SEEDS]
MARKED_SEEDS = [
    seed if seed in QUICK_MARKED_SEEDS else pytest.param(seed, marks=pytest.mark.slow) for seed in read_seeds("0-199")
]


# What really happened


def find_beginning(trial: Trial, episode: Episode) -> float:
    """Return when a fault really began: when its component died. It is infinite if the component never did.

    The rules accept one error. A server that closes its port and drains after `inject` has returned is broken for its
    `confirm_url`, and a fault has begun "by when it was first seen broken" (docs/fault-rules.md).
    """
    if trial.experiment.has_confirm_url:
        return min(episode.died, max(episode.port_closed, episode.returned))
    return episode.died


def list_faults(trial: Trial) -> list[Episode]:
    """Return the injections that broke something."""
    return [episode for episode in trial.world.episodes if find_beginning(trial, episode) < inf]


def find_hidden_drain(experiment: Experiment) -> float:
    """Return the seconds that the rules may wrongly add to each alarm's delay.

    "A fault begins with `inject`" unless a key or a process shows a later time. Only a `[[process]]` shows that a
    server has closed its port and still drains after `inject`. Without one, the monitor is charged with that drain.
    """
    service = experiment.service
    watches_process = experiment.key is Key.PROCESS and not experiment.has_confirm_url
    drains_unseen = service.closes_port_first and not service.waits_for_drain and not watches_process
    return service.drain if drains_unseen else 0


def find_true_verdict(trial: Trial, requirement: str, added_delay: float = 0) -> Verdict:
    """Return the verdict that the record supports. It is inconclusive if the run did not test the requirement."""
    experiment = trial.experiment
    faults = list_faults(trial)
    failures = [request.sent for request in trial.world.requests if not request.is_served]
    delays = [fault.alarm_delay + added_delay for fault in faults]
    is_tested = bool(faults)
    if requirement.startswith("masked"):
        served = count_served_during(trial, faults)
        is_refuted = 100 * served < experiment.masked * (served + len(failures))
    elif requirement.startswith("time_without_service"):
        outages = trial.world.list_outages()
        is_refuted = any(outage.end - outage.start >= experiment.longest_outage for outage in outages)
        # "An outage starts when clients meet it", and "one that only `undo` ended" never proves a limit.
        is_tested &= not any(outage.start <= sent < outage.cut_at for outage in outages for sent in failures)
    elif requirement.startswith("detection"):
        percentile, limit = experiment.detection
        is_refuted = 100 * sum(delay < limit for delay in delays) < percentile * len(faults)
    else:
        is_refuted = any(delay > MONITOR_TIMEOUT for delay in delays)
    if is_refuted:
        return Verdict.NOT_MET
    return Verdict.MET if is_tested else Verdict.INCONCLUSIVE


def count_served_during(trial: Trial, faults: list[Episode]) -> int:
    served = [request.sent for request in trial.world.requests if request.is_served]
    return sum(
        bisect_left(served, fault.repaired) - bisect_left(served, find_beginning(trial, fault)) for fault in faults
    )


def list_contradictions(trial: Trial) -> list[str]:
    fault_run = trial.fault_run
    if fault_run.exit is Exit.UNAVAILABLE:
        is_denied_by_key = trial.experiment.has_confirm_url and not trial.world.service.breaks
        return [] if is_denied_by_key else ["it refused a fault that works"]
    contradictions = []
    verdicts = {item["text"]: item["verdict"] for item in fault_run.summary["requirements"]}
    for requirement, verdict in verdicts.items():
        true_verdict = find_true_verdict(trial, requirement)
        excused_verdict = find_true_verdict(trial, requirement, find_hidden_drain(trial.experiment))
        if verdict not in (Verdict.INCONCLUSIVE, true_verdict, excused_verdict):
            contradictions.append(f"{requirement} is {verdict}")
    # Every drawn service recovers well within `recovers`, so only its requirements can decide the run.
    if fault_run.exit is Exit.BROKEN or (fault_run.exit is Exit.NOT_MET and Verdict.NOT_MET not in verdicts.values()):
        contradictions.append("the run fails, although no requirement does")
    if fault_run.exit is Exit.MET and set(verdicts.values()) != {Verdict.MET}:
        contradictions.append("the run passes, although a requirement does not")
    return contradictions


def is_plainly_sound(experiment: Experiment) -> bool:
    """Return whether no client can notice the fault, the monitor is quick, and the file names the component."""
    service = experiment.service
    is_masked = service.breaks and not service.failover and not service.restart
    is_monitor_quick = service.alarm_delay is None or service.alarm_delay <= 1
    is_named = experiment.is_timed and not service.closes_port_first
    return is_masked and is_monitor_quick and is_named and can_prove_outage_limit(experiment)


def can_prove_outage_limit(experiment: Experiment) -> bool:
    """Return whether the user's own `lasts` is not too brief for the limit, and the load has no lulls near it."""
    if (limit := experiment.longest_outage) is None:
        return True
    has_lulls = experiment.arrivals == "poisson" and experiment.rate * limit < 20
    return not has_lulls and (experiment.lasts is None or experiment.lasts >= min(limit, 5))


# What the user does next


def choose_where(trial: Trial) -> str:
    """Return the advised line of `[request]` that is true of the service; "" if there is no such advice."""
    advice = re.search(r"\[request\] (where = \{.+?\})\. Si informan de otra cosa, (where = \{\})", unwrap(trial))
    if not advice:
        return ""
    refusing, accepting = advice.groups()
    return refusing if trial.world.service.failure is Failure.ERROR_BODY else accepting


def unwrap(trial: Trial) -> str:
    return " ".join(trial.text.split())


def follow_advice(trial: Trial) -> Experiment:
    """Return the experiment with each line and option that its verdict names.

    The user knows the component's address, so `confirm_url` gets the right one.
    """
    experiment = trial.experiment
    text = unwrap(trial)
    if where := choose_where(trial):
        experiment = replace(experiment, where=where)
    if "confirm_url" in text and not experiment.has_confirm_url:
        experiment = replace(experiment, has_added_key=True)
    if "rompa el componente al instante" in text:  # such as `docker compose kill`
        service = replace(experiment.service, inject_delay=0, inject_tail=0, drain=0)
        experiment = replace(experiment, service=service)
    if lengths := re.findall(r'lasts = "(\d+)s"', text):
        experiment = replace(experiment, lasts=max(map(int, lengths)))
    if poll := re.search(r'poll = "(\d+)ms"', text):
        experiment = replace(experiment, poll=int(poll[1]) / 1_000)
    options = dict(experiment.options)
    if "aumente --rate" in text.lower():
        options["--rate"] = str(4 * float(options.get("--rate", experiment.rate)))
    if "aumente --duration" in text.lower():
        options["--duration"] = f"{2 * round(trial.world.clock.seconds)}s"
    options |= trial.options
    experiment = replace(experiment, options=tuple((option, value) for option, value in options.items() if value))
    if experiment == trial.experiment and "«lasts»" in text:  # it gives no value, so the user guesses
        return replace(experiment, lasts=3 * trial.fault_run.fault.lasts)
    return experiment


def run_until_decided(run: Callable[[Experiment], Trial], experiment: Experiment) -> list[Trial]:
    """Run an experiment, and follow its advice while it is inconclusive."""
    trials = [run(experiment)]
    while trials[-1].fault_run.exit is Exit.INCONCLUSIVE and len(trials) <= MOST_RERUNS:
        trials.append(run(follow_advice(trials[-1])))
    return trials


def describe(trial: Trial) -> str:
    world = trial.world
    facts = [trial.experiment, *world.episodes[:2], *world.list_outages()[:2], f"injections: {len(world.episodes)}"]
    return "\n".join(map(str, [*facts, trial.fault_run.exit.name, trial.text, trial.options]))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Return a function that runs an experiment once, however many tests ask for it."""

    @cache
    def run_once(experiment: Experiment) -> Trial:
        folder = tmp_path_factory.mktemp("drawn") / "experiment"
        trial = run_trial(experiment, folder)
        shutil.rmtree(folder)
        return trial

    return run_once


@pytest.mark.parametrize("seed", SEEDS)
def test_no_verdict_contradicts_what_really_happened(run, seed):
    for trial in run_until_decided(run, draw_experiment(seed)):
        assert not list_contradictions(trial), describe(trial)


@pytest.mark.parametrize("seed", SEEDS)
def test_an_inconclusive_verdict_names_what_decides_it(run, seed):
    check_advice_decides(run_until_decided(run, draw_experiment(seed)))


def check_advice_decides(trials: list[Trial]) -> None:
    for trial, rerun in pairwise(trials):
        assert rerun.experiment != trial.experiment, f"it names no line and no option:\n{describe(trial)}"
    assert trials[-1].fault_run.exit is not Exit.INCONCLUSIVE, "\n\n".join(map(describe, trials))


@pytest.mark.parametrize("seed", MARKED_SEEDS)
def test_a_mark_of_an_error_in_a_200_gets_no_false_verdict_and_its_advice_decides(run, seed):
    trials = run_until_decided(run, draw_marked_experiment(seed))

    for trial in trials:
        assert not list_contradictions(trial), describe(trial)
        is_decided = trial.experiment.where or trial.world.service.mark.is_certain
        assert not (is_decided and choose_where(trial)), describe(trial)
    check_advice_decides(trials)


@pytest.mark.parametrize("seed", MARKED_SEEDS)
def test_with_the_advised_line_a_service_is_judged_as_if_its_status_told_the_truth(run, seed):
    experiment = draw_marked_experiment(seed)
    service = experiment.service
    failure = Failure.ERROR if service.failure is Failure.ERROR_BODY else service.failure
    twin = run(replace(experiment, service=replace(service, mark=None, report=Report.NEVER, failure=failure)))

    trial = run(replace(experiment, where=choose_where(run(experiment))))

    assert trial.fault_run.exit is twin.fault_run.exit, f"{describe(trial)}\n\n{describe(twin)}"


@pytest.mark.extended
def test_a_plainly_sound_system_is_met_at_the_first_try(run):
    for experiment in filter(is_plainly_sound, map(draw_experiment, ALL_SEEDS)):
        assert run(experiment).fault_run.exit is Exit.MET, describe(run(experiment))


@pytest.mark.extended
@pytest.mark.skipif(len(ALL_SEEDS) < 200, reason="a few seeds have no typical shares")
def test_each_verdict_is_common_and_most_advice_decides_at_once(run):
    series = [run_until_decided(run, draw_experiment(seed)) for seed in ALL_SEEDS]
    verdicts = Counter(trials[0].fault_run.exit for trials in series)
    reruns = Counter(len(trials) - 1 for trials in series if len(trials) > 1)
    sound = sum(is_plainly_sound(trials[0].experiment) for trials in series)
    print(f"\nfirst verdicts: {verdicts}\nreruns until decided: {reruns}\nplainly sound: {sound}")  # noqa: T201 for -s

    assert min(verdicts[code] for code in (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE)) >= 0.2 * len(series)
    assert sound >= 0.05 * len(series)
    assert reruns[1] >= 0.8 * reruns.total()
