"""The notes of a load concern its own requests."""

from celery_accounting.event import compose
from comun.config.settings import Settings
from experimento.account.accounting import build_account
from experimento.account.outcomes import BrokerSnapshot
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import read_system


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
    evidence = ApplicationEvidence(read_system(tmp_path / "experiment.toml", {}.get), Settings.load())
    journals, _asked = evidence.question(["ship"], 0)
    journals.read()
    found = build_account(
        journals.tasks, BrokerSnapshot(), journals.gaps(), lives=lambda _task: False, accepted=["ship"]
    )
    assert len(found.gaps) == 2
    assert evidence._list_notes(found) == []
