"""Which edits give the API one process."""

import shutil

import pytest

from comun.config.settings import Settings
from comun.installation import ROOT
from experimento.supervision.api_processes import choose_api_processes, find_edit_of_api
from experimento.supervision.shipped_code import read_digests

LAUNCHER = "monitor/app.py"
TASK = '@celery.task(bind=True)\ndef mail(self):\n    with smtplib.SMTP() as server:\n        self.app.send_task("x")'


@pytest.fixture(scope="module")
def shipped(tmp_path_factory):
    root = tmp_path_factory.mktemp("shipped")
    for name in read_digests():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, root / name)
    return root


@pytest.mark.parametrize(
    ("additions", "cause"),
    [
        ({}, None),
        ({LAUNCHER: "# app.secret_key = 'x'"}, None),
        ({LAUNCHER: f"import smtplib\n{TASK}\ncelery.conf.beat_schedule = {{}}"}, None),
        ({LAUNCHER: "import mails", "mails.py": f"from monitor.app import celery\nimport mails\n{TASK}"}, None),
        ({"monitor/tasks.py": "SEEN = []", "comun/messages.py": "AVAILABILITY = 0.5"}, None),
        ({"plataforma_de_mensajes/app.py": "app = celery"}, None),
        ({LAUNCHER: "def broken(:"}, None),
        ({LAUNCHER: "import os\napp.secret_key = os.urandom(24)"}, LAUNCHER),
        ({LAUNCHER: "app.config['MAX_CONTENT_LENGTH'] = 1"}, LAUNCHER),
        ({LAUNCHER: "@app.before_request\ndef count(): ..."}, LAUNCHER),
        ({LAUNCHER: "app = Middleware(app)"}, LAUNCHER),
        ({LAUNCHER: "import flask\nflask.request_started.connect(print)"}, LAUNCHER),
        ({LAUNCHER: "intake.accept = limit(intake.accept)"}, LAUNCHER),
        ({LAUNCHER: "from monitor import routes", "monitor/routes.py": "from monitor.app import app as web"}, LAUNCHER),
        ({LAUNCHER: "import a", "a.py": "import b", "b.py": "from monitor.intake import Intake"}, LAUNCHER),
        ({"monitor/web.py": "VISITS = []"}, "monitor/web.py"),
        ({"comun/middleware.py": "VISITS = []"}, "comun/middleware.py"),
    ],
)
def test_only_an_edit_of_the_flask_application_counts(shipped, additions, cause):
    originals = {name: (shipped / name).read_text() for name in additions if (shipped / name).exists()}
    for name, text in additions.items():
        (shipped / name).write_text(f"{originals.get(name, '')}\n{text}\n")
    try:
        assert find_edit_of_api(shipped) == cause
    finally:
        for name in additions:
            (shipped / name).write_text(originals.get(name, ""))


def test_reload_has_one_process_unless_the_variable_says_otherwise(monkeypatch):
    monkeypatch.delenv("MONITOR_WORKERS", raising=False)
    assert [choose_api_processes(Settings(), reload=reload).number for reload in (False, True)] == [2, 1]
    assert "MONITOR_WORKERS" not in Settings().build_role_environment()  # `faults run` gives that to its own `up`
    monkeypatch.setenv("MONITOR_WORKERS", "2")
    assert choose_api_processes(Settings(), reload=True) == (2, "")
