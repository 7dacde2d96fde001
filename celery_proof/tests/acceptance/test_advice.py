"""`diagnose` against real Celery: what it lists explains every harm, and what it prints removes it.

`SEED=… make faults` draws other combinations. celery_proof/tests/support/delivery has the harness.
"""

import os
import random
import sys
from itertools import combinations

import pytest
from celery.app.defaults import DEFAULTS
from kombu.transport.redis import Channel

from celery_proof.tests.support.delivery import scenarios
from celery_proof.tests.support.delivery.checking import check_scenarios
from celery_proof.tests.support.delivery.scenarios import SHORT, draw_scenarios, make_scenario
from tests.support.packaging import CELERY_VERSIONS, share_celery

OWN_PYTHON = {"5.7": sys.executable}


def test_every_setting_of_celery_and_option_of_kombu_is_drawn_or_left_out_for_a_reason():
    names = {name for name in DEFAULTS if name.startswith(("task_", "worker_", "broker_"))}
    left_out = {name for text in scenarios.NOT_DRAWN.values() for name in text.split()}
    assert {*names, *Channel.from_transport_options} - left_out - scenarios.DIMENSIONS.keys() == set()


def test_the_scenarios_cover_every_possible_pair_of_values():
    covered = {pair for scenario in draw_scenarios(1) for pair in combinations(scenario.items(), 2)}
    assert covered == set(scenarios.list_pairs())


def test_the_printed_text_removes_the_harm_in_a_sample(tmp_path):
    known_harms = [
        make_scenario(fault="kill_worker", spelling="django", global_keyprefix="shop:"),
        make_scenario(kind="retrying", timeout=SHORT, spelling="old_module"),
        make_scenario(fault="fill_memory", **{"maxmemory-policy": "allkeys-lru"}),
    ]
    drawn = draw_scenarios(1, broker=("redis",), version=("5.7",), pool=("prefork", "solo", "threads"))
    results = check_scenarios([*known_harms, *random.Random(1).sample(drawn, 2)], tmp_path, OWN_PYTHON, redis_lanes=3)
    assert [str(result) for result in results if result.disagreements] == []
    assert all(result.harms[0] for result in results[: len(known_harms)])


@pytest.mark.slow
@pytest.mark.timeout(7_200)
def test_the_rules_and_the_printed_text_hold_for_all_pairs_of_values(tmp_path):
    pythons = {version: share_celery(version) for version in CELERY_VERSIONS}
    seed = int(os.environ.get("SEED") or random.randrange(1_000_000))
    drawn = draw_scenarios(seed)
    print(f"SEED={seed}: {len(drawn)} scenarios cover {len(scenarios.list_pairs())} pairs")  # noqa: T201
    results = check_scenarios(drawn, tmp_path, pythons, redis_lanes=6, rabbitmq_lanes=4, report=print)
    print(f"{sum(bool(result.harms[0]) for result in results)} scenarios did harm before the advice")  # noqa: T201
    assert [str(result) for result in results if result.disagreements] == []
