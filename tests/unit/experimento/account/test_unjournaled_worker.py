"""A worker that is heard by gossip and keeps no journal matters only if it may read the requests' queues."""

import pytest

from celery_accounting.event import compose
from experimento.account.accounting import build_account
from experimento.account.outcomes import BrokerSnapshot, Outcome
from experimento.exits import Exit
from experimento.journal.reader import Journals
from experimento.reports.account import choose_exit_code, list_notes

RUN = ("published", "received", "started", "finished")
DETAILS = {"published": "celery", "received": "celery", "started": "attempt 1", "finished": ""}


def accounted(folder, runs, *, heard_after=0, with_ids=True):
    """Account for one request for each list of events; the other worker is heard after some of them."""
    requests = [[(kind, f"t{n}", f"t{n}", "", "", "do", DETAILS[kind]) for kind in run] for n, run in enumerate(runs)]
    requests.insert(heard_after, [("worker", "", "", "", "", "own@host", "mail@host")])
    events = enumerate((event for request in requests for event in request), 1)
    (folder / "host.1.tsv").write_bytes(b"".join(compose("7.a", n, 1_000 + n, *event) for n, event in events))
    journals = Journals((folder,))
    journals.read()
    ids = [f"t{n}" for n in range(len(runs))] if with_ids else None
    return build_account(journals.tasks, BrokerSnapshot(), journals.gaps(), lives=lambda _task: False, accepted=ids)


def test_a_worker_that_took_none_of_many_messages_does_not_prevent_met(tmp_path):
    found = accounted(tmp_path, [RUN] * 20)
    assert (choose_exit_code(found), list_notes(found)) == (Exit.MET, [])


@pytest.mark.parametrize("with_ids", [True, False])
def test_it_does_not_hide_a_loss(tmp_path, with_ids):
    found = accounted(tmp_path, [*[RUN] * 20, RUN[:3]], with_ids=with_ids)
    assert list(found.of(Outcome.LOST)) == ["t20"]


@pytest.mark.parametrize(
    ("runs", "options"),
    [
        ([RUN] * 19, {}),  # too few to tell
        ([RUN] * 30 + [RUN[:3]], {"heard_after": 25}),  # it may have replaced the killed worker
        ([RUN] * 30 + [RUN[:1]], {}),  # it may have taken this message
        ([RUN[1:]] * 30 + [()], {}),  # likewise, from a publisher without a journal
        ([RUN] * 30, {"with_ids": False}),  # its host may have whole requests of its own
    ],
)
def test_otherwise_its_journal_is_missing_evidence(tmp_path, runs, options):
    found = accounted(tmp_path, runs, **options)
    assert choose_exit_code(found) is Exit.INCONCLUSIVE
    assert any("mail@host" in note for note in list_notes(found))
