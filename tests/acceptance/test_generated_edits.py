"""Students' edits, run live: each verdict must agree with what an independent client reads from `GET /status/<id>`.

Any 40 seeds in a row try each of these once:

- A retry, a circuit breaker, degradation, a cache, a vote and load shedding. Each goes in the receptor, in the
  platform, in the monitor's task (before or after it stores the answers) and in `GET /status/<id>`.
- In the API: a rate limit, a limit on the backlog, a retry, a reused check, a hook that raises, and a view that hides
  bad answers.
- As services: a spare of each of three workers, and three replicas.

The client shares no code with the suite, and reads each request's status during the load. A case fails if:

- a requirement is met, and the client's count misses it by more than the printed bound;
- a requirement is not met, and that count meets it;
- a requirement is inconclusive, although the run spent at most a tenth of the failures allowed. A tactic in `GET
  /status/<id>` is exempt, because the suite asks that route only after the load.

A seed fixes the edit and the command, but not the receptor's answers.
"""

import json
import os
import re
from dataclasses import replace

import pytest

from experimento.exits import Exit
from experimento.runs.run_folder import read_run
from tests.support.seeds import read_seeds
from tests.support.students.cases import NAMED_CASES, draw_case
from tests.support.students.live import run_case
from tests.support.students.stored import store_run
from tests.support.students.truth import iter_contradictions, read_truth

pytestmark = pytest.mark.timeout(400)


def check_case(case, folder, stored_name=""):
    live = run_case(case, folder)
    print(case.title, case.command, live.output, sep="\n")  # noqa: T201 shown with -s
    truth = read_truth(live.folder, live.told)
    if stored_name and os.environ.get("RECORD"):
        store_run(stored_name, read_run(live.folder), truth)
    results = json.loads((live.folder / "summary.json").read_text())["requirements"]
    assert not list(iter_contradictions(results, truth, may_doubt=case.edits_result_view))
    return live


@pytest.mark.parametrize(
    ("name", "options", "code"),
    [
        ("degradation", "--recovers 15s", Exit.MET),  # a starved machine may need more than the default 5 s
        ("only-logged", "", Exit.BROKEN),
    ],
    ids=["degradation", "only-logged"],
)
def test_a_degradation_passes_only_if_clients_get_its_answers(tmp_path, name, options, code):
    case = NAMED_CASES[name]
    live = check_case(replace(case, command=f"{case.command} {options}"), tmp_path)

    assert live.code == code
    assert "experimento verify" not in live.output  # it would find nothing: the files agree with the ledger


@pytest.mark.slow
def test_the_command_that_follows_a_short_baseline_decides(tmp_path_factory):
    case = NAMED_CASES["short-baseline"]
    first = check_case(case, tmp_path_factory.mktemp("first"))
    assert first.code == Exit.INCONCLUSIVE

    suggestion = re.search(r"-m experimento (faults run .*)", first.output)[1]

    assert check_case(replace(case, command=suggestion), tmp_path_factory.mktemp("second")).code == Exit.MET


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMED_CASES)
def test_a_named_edit_is_judged_as_its_clients_saw_it(tmp_path, name):
    check_case(NAMED_CASES[name], tmp_path, name)


@pytest.mark.slow
@pytest.mark.parametrize("seed", read_seeds("0-39"))
def test_the_edit_of_a_seed_is_judged_as_its_clients_saw_it(tmp_path, seed):
    check_case(draw_case(seed), tmp_path, str(seed))
