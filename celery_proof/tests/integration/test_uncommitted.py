"""Which recorded publications are of code that still runs. The workers are real, and the effects file is made up."""

import json
import socket
import time

import pytest

from celery_accounting.effects import record
from celery_accounting.effects.record import Effect, EffectKind, Operation
from celery_accounting.publisher_record import SUFFIX
from celery_proof.diagnosis.inspection import inspect_deployment, read_current_workers
from celery_proof.diagnosis.model import ENDED_UNCOMMITTED, RiskState, judge_risks
from celery_proof.diagnosis.report.risk_text import explain_risk
from celery_proof.diagnosis.running_code import select_running
from experimento.causes.catalogue import Diagnosis
from experimento.journal.uncommitted import read_publications
from experimento.system.reading import read_system
from tests.support.flawed import flawed

WRITE = Effect(EffectKind.SQL, "shop_order", ("views.py:8",))


def note_publication(folder, host, process, parent=""):
    effects = [Effect(EffectKind.PUBLISH, "work", ("views.py:9",))]
    with (folder / f"{host}{record.SUFFIX}").open("ab") as file:
        for has_ended in (False, True):
            operation = Operation(process, 1, int(time.time() * 1e6), has_ended, effects, parent, uncommitted=WRITE)
            file.write(record.compose(operation))


@pytest.mark.extended
def test_the_record_of_a_pool_process_counts_until_its_worker_ends(tmp_path):
    def inspect(**options):
        report, _deployment = inspect_deployment(system, read_current_workers(system), **options)
        verdicts = [one for one in judge_risks(report) if one.diagnosis is Diagnosis.PUBLISHED_BEFORE_COMMIT]
        return verdicts, ENDED_UNCOMMITTED in [fact.code for fact in report.unexamined]

    with flawed(tmp_path, forked=True) as app:
        text = f'name = "a"\n[app]\nbroker = "{app.url}"\njournals = "journal"\n[put]\ntask = "work"\n'
        (tmp_path / "experiment.toml").write_text(text)
        system, began = read_system(tmp_path / "experiment.toml", {}.get), time.time()
        worker = app.start_worker()
        (task,) = app.publish("work.delay()")
        app.wait_for("finished")
        note_publication(app.journal, socket.gethostname(), app.events("started")[0].process, task)
        app.kill_child()
        app.start_worker()
        (verdict,), is_unexamined = inspect()
        assert (verdict.state, verdict.counts, is_unexamined) == (RiskState.OBSERVED, True, False)
        assert all(part in explain_risk(verdict.risk) for part in ("`work`", "views.py:9", "shop_order", "views.py:8"))
        app.kill(worker)
        assert inspect() == ([], True)
        assert inspect(since=began)[0] == [verdict]


def test_a_publisher_in_a_container_counts_until_it_has_a_successor(tmp_path):
    def note_publisher(host, started):
        content = {"version": 1, "host": host, "process": "7.1-2-a", "program": "gunicorn", "apps": [{"main": "shop"}]}
        (tmp_path / f"{host}{SUFFIX}").write_text(json.dumps(content | {"started": started, "seen": started}))

    now = time.time()
    note_publisher("old", now - 10)
    note_publication(tmp_path, "old", "7.1-2-a")
    publications = read_publications([tmp_path])
    assert len(select_running(publications, [tmp_path], (), now)) == 1
    assert select_running(publications, [tmp_path], (), now + 2 * 86_400) == []
    note_publisher("new", now)
    assert select_running(publications, [tmp_path], (), now) == []
