"""The notes of a load concern its own requests."""

from celery_accounting.event import compose
from comun.config.settings import Settings
from experimento.account.accounting import Held, account
from experimento.system.application import Evidence
from experimento.system.reading import read


def test_earlier_loads_of_other_tasks_cause_no_warning(tmp_path):
    (tmp_path / "experiment.toml").write_text('name = "shop"\n[app]\n[put]\ntask = "ship"\n')
    events = [
        (kind, name, name, "", "", name, detail)
        for name in ("pack", "ship")
        for kind, detail in (("received", "celery"), ("started", "attempt 1"), ("finished", ""))
    ]
    (tmp_path / "celery-accounting").mkdir()
    lines = (compose("7.a", number, 1_000 + number, *event) for number, event in enumerate(events, 1))
    (tmp_path / "celery-accounting" / "host.1.tsv").write_bytes(b"".join(lines))
    evidence = Evidence(read(tmp_path / "experiment.toml", {}.get), Settings.load())
    journals, _asked = evidence.question(["ship"], 0)
    journals.read()
    found = account(journals.tasks, Held(), journals.gaps(), lives=lambda _task: False, accepted=["ship"])
    assert len(found.gaps) == 2
    assert evidence._notes(found) == []
