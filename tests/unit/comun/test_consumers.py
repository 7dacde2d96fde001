"""Which queues of the suite lack a worker, according to the heartbeats."""

import pytest

from comun.consumers import QueueConsumers, describe_problems, list_consumers
from comun.installation import ROOT
from comun.messages import QUEUES
from experimento.output.terminal import wrap

NOW = 1_000.0


@pytest.mark.parametrize(
    ("fields", "workers", "wrong_workers"),
    [
        ({"queues": {"platform": True}}, 1, []),
        ({"role": "api", "queues": None}, 0, []),
        ({"queues": {}}, 0, []),  # a mistyped -Q
        ({"role": "monitor", "queues": {"platform": False}}, 0, [7]),  # started in another folder
        ({"beat": NOW - 60}, 0, []),  # killed or frozen
    ],
)
def test_a_queue_is_served_by_live_workers_that_consume_it_and_have_its_tasks(fields, workers, wrong_workers):
    beat = {"role": "platform", "pid": 7, "host": "host", "started": 0, "beat": NOW} | fields
    assert list_consumers([beat], NOW, ())[0] == QueueConsumers("platform", workers, wrong_workers)


@pytest.mark.parametrize("queue", QUEUES)
def test_the_cure_is_the_command_of_the_readme_and_a_terminal_keeps_it_on_one_line(queue):
    problem, _hint = describe_problems([QueueConsumers(queue, workers=0)])
    command = problem[problem.index("celery -A") :]
    assert command in (ROOT / "README.md").read_text().splitlines()
    assert wrap(problem, 60)[-1].endswith(command)


def test_a_supervised_worker_is_not_to_be_started_by_hand():
    (problem,) = describe_problems([QueueConsumers("logs", workers=0, is_supervised=True)])
    assert problem.endswith("experimento restart logs")
