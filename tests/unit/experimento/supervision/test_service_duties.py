"""What `up` leaves to a user's services."""

import shlex

import pytest

from comun.installation import ROOT
from comun.messages import Role
from experimento.supervision.plan import WORKERS, ChildSpec
from experimento.supervision.service_duties import find_duties

FILES = {
    "auditor.py": 'celery = Celery()\ncelery.conf.task_default_queue = "audits"\nfrom monitor.app import greet',
    "plain.py": "celery = Celery()",
    "mails.py": 'celery.conf.task_queues = [Queue("mails"), Queue(name="sms")]',
    "mine.py": "from plataforma_de_mensajes.app import celery",
    "start.py": 'celery.worker_main(["worker", "-Q", "reports"])',
    "both.sh": "celery -A auditor worker &\nexec celery -A log_manager.celery \\\n  beat\n",
}


@pytest.mark.parametrize(
    ("command", "queues", "beats"),
    [
        ("python -m http.server", [], []),
        ("celery -A plain worker", ["celery"], []),
        ("celery -A plain worker -Q a,b", ["a", "b"], []),
        ("celery --app=plain worker --queues=a", ["a"], []),
        ("celery -A plain worker -Qa", ["a"], []),
        ("celery -A mails worker", ["mails", "sms"], []),
        ("python start.py", ["reports"], []),
        ("celery -A auditor worker -B", ["audits"], []),  # the beat of its own application
        ("celery -A monitor.app.celery beat", [], [Role.MONITOR]),
        ("python -m celery -A receptor_de_callcenter.app worker --beat -Q x", ["x"], [Role.CALLCENTER]),
        ("celery -A mine beat", [], [Role.PLATFORM]),
        ("sh -c 'cd plataforma_de_mensajes && celery -A app.celery beat'", [], [Role.PLATFORM]),
        ("sh both.sh", ["audits"], [Role.LOGS]),
    ],
)
def test_a_services_queues_and_beats_are_found(tmp_path, command, queues, beats):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    service = ChildSpec("mine", tuple(shlex.split(command)), WORKERS, bool, directory=tmp_path)
    assert find_duties([service]) == (set(queues), set(beats))


def test_a_service_in_a_roles_folder_runs_that_roles_beat():
    service = ChildSpec("clock", ("celery", "-A", "app.celery", "beat"), WORKERS, bool, directory=ROOT / "monitor")
    assert find_duties([service]).beats == {Role.MONITOR}
