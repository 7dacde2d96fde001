"""No verdict on 224 drawn systems is better than the system's own record, and no sound system is "not met".

`SEEDS=57` runs one system again, and `SEEDS=224-447` draws others. Each leaves its `output.txt` in the test's folder.
"""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from scipy.stats import binom

from experimento.exits import Exit
from tests.support.drawn_runs import run_system
from tests.support.drawn_systems import FAMILIES, draw_system, get_family
from tests.support.seeds import read_seeds

pytestmark = pytest.mark.early
SEEDS = read_seeds("0-223")
ERROR_RATE = 0.05  # docs/statistics.md
VERDICTS = {
    Exit.MET: Exit.MET,
    Exit.NOT_MET: Exit.NOT_MET,
    Exit.BROKEN: Exit.NOT_MET,
    Exit.INCONCLUSIVE: Exit.INCONCLUSIVE,
}


def run_family(family, folder):
    seeds = [seed for seed in SEEDS if get_family(seed) == family]
    if not seeds:
        pytest.skip("SEEDS has no system of this family")
    is_real_time = draw_system(seeds[0]).command.startswith("faults")  # such a run mostly waits
    # Each engine has a session, and Linux shares the CPU among sessions. Ten at once starve this one's services.
    with ThreadPoolExecutor(4 if is_real_time else 2) as pool:
        return list(pool.map(lambda seed: run_system(seed, folder / str(seed)), seeds))


def describe(runs):
    return "\n".join(
        f"SEEDS={run.seed}: exit code {run.exit_code}, but {run.system.right.name} is right. "
        f"Its record: {', '.join(run.breaches) or 'no breach'}. {run.system.command}: {run.system.design}"
        for run in runs
    )


def contradicts_design(run):
    return VERDICTS.get(run.exit_code) not in (run.system.right, Exit.INCONCLUSIVE)


def agrees_with_record(run):
    return VERDICTS.get(run.exit_code) == (Exit.NOT_MET if run.breaches else Exit.MET)


def is_chance(run):
    """Return whether a verdict is true of this run, although not of the system."""
    return run.system.is_random and contradicts_design(run) and agrees_with_record(run)


def is_wrong(run):
    if run.exit_code == Exit.INCONCLUSIVE or is_chance(run):
        return False
    return contradicts_design(run) or not agrees_with_record(run)


@pytest.mark.parametrize("family", [family for family in FAMILIES if family != "capacity"])
def test_no_verdict_contradicts_its_system(tmp_path, family):
    runs = run_family(family, tmp_path)

    wrong_runs = list(filter(is_wrong, runs))
    assert not wrong_runs, describe(wrong_runs)

    chance_runs = list(filter(is_chance, runs))
    random_count = sum(run.system.is_random for run in runs)
    assert len(chance_runs) <= binom.ppf(0.99, random_count, ERROR_RATE), describe(chance_runs)

    # "Inconclusive" is never wrong, so it must not be the way out. A busy machine may cause a few.
    plain_runs = [run for run in runs if run.system.is_plain and run.system.right is not Exit.INCONCLUSIVE]
    undecided_runs = [run for run in plain_runs if run.exit_code == Exit.INCONCLUSIVE]
    assert len(undecided_runs) <= len(plain_runs) / 5, describe(undecided_runs)


def test_the_capacity_is_within_15_percent_of_the_truth(tmp_path):
    reported, true = {}, {}
    for run in run_family("capacity", tmp_path):
        assert run.exit_code == Exit.MET, run.output
        reported[run.seed] = int(re.search(r"^Capacity: \D*(\d+)", run.output, re.MULTILINE)[1])
        true[run.seed] = run.system.design.capacity

    assert reported == pytest.approx(true, rel=0.15)
