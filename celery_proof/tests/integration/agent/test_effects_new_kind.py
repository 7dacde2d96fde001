"""A new kind of effect needs only its module and one row, as CONTRIBUTING.md says."""

import shutil
import subprocess
import sys

from tests.support import accounted

END_OF_ROWS = "    # The unseen kinds"
NEW_ROW = '    NOTES = "notes", {"notebook": "integrations.notes.watch"}\n'
LIBRARY = """
def add(page): pass
def remove(page): pass
"""
WATCHER = """
from functools import partial

from celery_accounting.effects.patching import watch_call
from celery_accounting.effects.record import Action, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent

def watch(module):
    watch_call(module, "add", partial(describe, Action.ADD))
    watch_call(module, "remove", partial(describe, Action.REMOVE))

def describe(action, page):
    return Intent(RECORDER.find_caller().make_effect(EffectKind.NOTES, page, action))
"""
APPLICATION = """
from pathlib import Path

from celery_accounting.effects.hooks import install_hooks
from experimento.journal.effects import EffectTail
from celery_proof.proof.compare.comparison import compare_effects
from celery_proof.proof.compare.reference import Reference
from celery_proof.proof.model.recording import OwnedEffect, Recording
from celery_proof.proof.wording import format_difference

install_hooks()
import notebook
notebook.add("orders")
notebook.remove("orders")

operations = [entry.operation for entry in EffectTail([Path("journal")], from_start=True).read()]
add, remove = [OwnedEffect("task", operation.effects[0]) for operation in operations if operation.has_ended]
reference = Reference([Recording([add], {})] * 2)
for effects in ([], [add, add], [add, remove, add]):
    differences = compare_effects(reference, Recording(effects, {}), disrupted=["task"])
    print("; ".join(map(format_difference, differences)))
"""


def test_a_module_and_a_row_get_an_effect_recorded_compared_and_named(tmp_path):
    agent = shutil.copytree(accounted.ROOT / "celery_accounting", tmp_path / "celery_accounting")
    table = agent / "effects" / "record.py"
    table.write_text(table.read_text().replace(END_OF_ROWS, NEW_ROW + END_OF_ROWS))
    (agent / "effects" / "integrations" / "notes.py").write_text(WATCHER)
    (tmp_path / "notebook.py").write_text(LIBRARY)
    (tmp_path / "shop.py").write_text(APPLICATION)
    (tmp_path / "journal").mkdir()

    output = subprocess.check_output(
        [sys.executable, "shop.py"], cwd=tmp_path, env=accounted.environment(tmp_path), text=True
    )

    assert output.splitlines() == [
        "falta notes orders, shop.py:13",
        "notes orders dos veces, shop.py:13",
        "",  # as in any store, deleting an item and adding it again does no harm
    ]
