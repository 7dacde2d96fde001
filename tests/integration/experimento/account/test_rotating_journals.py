"""`load` accounts for every request although the application rotates its journal several times meanwhile."""

import json

import pytest

from tests.support.faulty_system import Terminal
from tests.support.flawed import flawed

pytestmark = pytest.mark.extended

EXPERIMENT = """
name = "rotating"
[app]
broker = "${BROKER}"
journals = "journal"
[put]
task = "work"
[load]
rate = "30/s"
duration = "12s"
"""


def test_a_load_keeps_the_segments_that_rotate_during_it_and_before_it(tmp_path):
    with flawed(tmp_path, forked=True) as app:
        app.start_worker(CELERY_ACCOUNTING_SEGMENTS="3", CELERY_ACCOUNTING_SEGMENT_SIZE="20000")
        (tmp_path / "experiment.toml").write_text(EXPERIMENT)
        terminal = Terminal(tmp_path, BROKER=app.url)
        outputs = [terminal.experimento("load", "--experiment", "experiment.toml").stdout for _load in range(2)]
    assert not list(app.journal.glob("*.1.tsv"))
    documents = [json.loads(path.read_text()) for path in terminal.runs.glob("[0-9]*/reconciliation.json")]
    assert len(documents) == 2, outputs
    for document in documents:
        assert document["available"] == document["accepted"] > 0, outputs
        assert (document["notes"], document["partial"]) == ([], False)
