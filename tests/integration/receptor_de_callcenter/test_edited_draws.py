"""An edit of `bernoulli` or of `is_available` decides the answers, whichever release its file comes from."""

import json
import shutil
import subprocess
import sys

import pytest

from comun.installation import ROOT
from tests.support.releases import FIXTURES

pytestmark = pytest.mark.extended

ROLE = "receptor_de_callcenter"
OLDER, NEWER, LATEST = "0b31c024", "43d9af87", "dda5d793"
HALF = ("    if check_id is None:\n", "    availability = 0.5\n    if check_id is None:\n")
NEVER = ("    if check_id is None:\n", "    availability = 0\n    if check_id is None:\n")
RETRY = ("number = draw_number(check_id, seed)", "number = min(draw_number(check_id, seed) for _attempt in range(3))")
LOW = ("return number < availability", "return number < 0.2")
ANSWER_BATCHES = """
import json, sys
from comun.config.settings import Settings
from comun.ids import new_id
from comun.messages import Role, Route
from comun.messaging.bus import Bus
from comun.store.receptor_choice import ActiveReceptor
from receptor_de_callcenter import tasks
from receptor_de_callcenter.receptor import Receptor

NOW = 1_795_000_000_000_000
settings = Settings(broker_url=sys.argv[1], receptor_model=sys.argv[2])
bus = Bus(settings, Role.CALLCENTER)
answers = []
bus.send = lambda checks, *_route: answers.extend(bool(check.status) for check in checks)
tasks.register(bus, Receptor(settings, ActiveReceptor(bus.store, settings), bool))
bus.celery.tasks[Route.CALLCENTER_REQUEST.task]([[new_id(NOW, number), None, NOW] for number in range(500)])
print(json.dumps(answers))
"""


@pytest.fixture
def role(tmp_path):
    return shutil.copytree(ROOT / ROLE, tmp_path / ROLE, ignore=shutil.ignore_patterns("__pycache__"))


def find_released(release, name):
    return FIXTURES / release / "programs" / f"{ROLE}.{name}.txt"


def keep_edited_file(role, release, name, edit):
    text = find_released(release, name).read_text()
    assert edit[0] in text
    (role / name).write_text(text.replace(*edit))


def merge_edit(role, release, name, edit):
    """Carry an edit of a release's file into today's, as `git pull` does."""
    keep_edited_file(role, release, name, edit)
    subprocess.run(["git", "merge-file", role / name, find_released(release, name), ROOT / ROLE / name], check=True)


def measure_share(role, broker_url, model="bernoulli?p=0.9"):
    output = subprocess.check_output([sys.executable, "-c", ANSWER_BATCHES, broker_url, model], cwd=role.parent)
    return sum(json.loads(output)) / 500


@pytest.mark.parametrize("model", ["bernoulli?p=0.9", "bernoulli?p=0.9&latency=1ms"])
@pytest.mark.parametrize("carry", [merge_edit, keep_edited_file])
@pytest.mark.parametrize("release", [OLDER, NEWER])
def test_an_availability_of_zero_in_bernoulli_gives_no_available_answer(role, broker_url, carry, release, model):
    carry(role, release, "availability.py", NEVER)
    assert measure_share(role, broker_url, model) == 0


@pytest.mark.parametrize("model", ["bernoulli?p=0.9", "bernoulli?p=0.9&malformed=0.0001%"])
@pytest.mark.parametrize("kept_release", [None, OLDER, NEWER])
def test_an_edit_of_is_available_merges_and_decides(role, broker_url, kept_release, model):
    if kept_release:
        shutil.copy(find_released(kept_release, "availability.py"), role / "availability.py")
    merge_edit(role, NEWER, "tasks.py", LOW)
    assert measure_share(role, broker_url, model) == pytest.approx(0.2, abs=0.05)


@pytest.mark.parametrize("model", ["bernoulli?p=0", "bernoulli?p=0.9", "bernoulli?p=0.9&latency=1ms"])
@pytest.mark.parametrize("carry", [merge_edit, keep_edited_file])
def test_a_retry_in_is_available_asks_the_edited_bernoulli_again(role, broker_url, carry, model):
    carry(role, OLDER, "availability.py", HALF)
    merge_edit(role, NEWER, "tasks.py", RETRY)
    assert measure_share(role, broker_url, model) == pytest.approx(1 - 0.5**3, abs=0.05)


def test_an_edited_availability_may_import_the_released_names(role, broker_url):
    imports = f"from {ROLE}.asking import Asker\nfrom {ROLE}.components import connect\n"
    merge_edit(role, LATEST, "availability.py", ("import math\n", f"import math\n{imports}"))
    assert measure_share(role, broker_url) == pytest.approx(0.9, abs=0.05)
