"""The block, pasted as printed, reaches workers and publishers, and is never put into an installed package."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from pydantic import TypeAdapter

from celery_proof.diagnosis.deployment import Change, Scope
from celery_proof.diagnosis.patch import write_settings
from experimento.journal.workers import Configuration
from tests.support import accounted, forks
from tests.support.pasting import FLASK_FACTORY, MAKE_CELERY, paste, write_files

pytestmark = pytest.mark.extended
OPTIONS = '{"global_keyprefix": "shop:"}'
FIRST = [("", Change(Scope.SETTING, "task_acks_late", value=True)), ("", Change(Scope.OPTION, "confirm_publish", 1))]
SECOND = [("", Change(Scope.OPTION, "visibility_timeout", 900))]
FLASK_WEB = "from shop import create_app; app = create_app().extensions['celery']"
FLASK_WORKER = "from make_celery import celery_app as app"
FLASK = {"shop.py": FLASK_FACTORY.format(config=f"broker_transport_options={OPTIONS}"), "make_celery.py": MAKE_CELERY}
HOLDER = {"run.py": "from shop import make\nqueue = make()"}
FACTORY = ("from run import queue as app", "from shop import make; app = make()")
GLOBAL = ("from shop import queue as app",) * 2
DJANGO = """
import os
from celery import Celery
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop_settings")
queue = Celery()
queue.config_from_object("django.conf:settings", namespace="CELERY")
"""
LAYOUTS = {  # the files, and how a worker and a publisher get the application
    "flask": (FLASK, FLASK_WORKER, FLASK_WEB),
    "flask with settings for workers": (
        FLASK | {"make_celery.py": f"{MAKE_CELERY}celery_app.conf.task_acks_late = False"},
        FLASK_WORKER,
        FLASK_WEB,
    ),
    "factory with branches": (
        HOLDER
        | {
            "shop.py": f"""
import celery
def make(is_used=True):
  if is_used:
    app = celery.Celery()
    app.conf.update(
        broker_transport_options={OPTIONS},
    )
    return app
"""
        },
        *FACTORY,
    ),
    "subclass in a method": (
        HOLDER
        | {
            "shop.py": f"""
from celery import Celery
class Queue(Celery): pass
class Extension:
    def load(self):
        self.queue = Queue()
        self.queue.conf.broker_transport_options = {OPTIONS}
        return self.queue
make = Extension().load
"""
        },
        *FACTORY,
    ),
    "global that a factory configures": (
        HOLDER
        | {
            "extensions.py": "from celery import Celery\ncelery = Celery()",
            "shop.py": f"""
def make():
    from extensions import celery
    celery.config_from_object(dict(broker_transport_options={OPTIONS}))
    return celery
""",
        },
        *FACTORY,
    ),
    "django": ({"shop.py": DJANGO, "shop_settings.py": f"CELERY_BROKER_TRANSPORT_OPTIONS = {OPTIONS}"}, *GLOBAL),
    "django with settings in code": (
        {"shop.py": f"{DJANGO}queue.conf.broker_transport_options = {OPTIONS}", "shop_settings.py": ""},
        *GLOBAL,
    ),
    "settings module": (
        {
            "shop.py": "from celery import Celery\nqueue = Celery()\nqueue.config_from_object('shop_settings')",
            "shop_settings.py": f"BROKER_TRANSPORT_OPTIONS = {OPTIONS}",
        },
        *GLOBAL,
    ),
    "assigned after the settings were read": (
        {
            "shop.py": "from celery import Celery\nqueue = Celery()\n"
            f"queue.conf.broker_transport_options = queue.conf.broker_transport_options | {OPTIONS}"
        },
        *GLOBAL,
    ),
}
PRINT_CONFIGURATION = """
import json, celery_accounting.configuration as configuration
app.finalize()
print(json.dumps(configuration.describe_configuration(app)))
"""
PRINT_SETTINGS = """
import json
print(json.dumps([app.tasks["celery.chord"].acks_late, app.conf.broker_transport_options]))
"""


def read_environment_after(shell_lines, environment, folder):
    """Run the lines in a shell, and return the environment that its next command would get."""
    script = "\n".join([*shell_lines, "env -0"])
    output = subprocess.check_output(["sh", "-c", script], env=environment, cwd=folder, text=True)
    return dict(entry.split("=", 1) for entry in output.split("\0") if entry)


def run(folder, program, shell, imports):
    environment = accounted.environment(folder / "lib" / "site-packages", PYTHONDONTWRITEBYTECODE="1")
    environment = read_environment_after(shell, environment, folder)
    code = "\n".join([*imports, program])
    return json.loads(forks.run([sys.executable, "-c", code], env=environment, cwd=folder, check=True).stdout)


@pytest.mark.parametrize("place", ["", "lib/site-packages"], ids=["own", "installed"])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_two_blocks_in_a_row_reach_both_kinds_of_process(tmp_path, layout, place):
    files, worker, publisher = LAYOUTS[layout]
    write_files(tmp_path / place, files)
    shell, imports = [], []
    for changes in (FIRST, SECOND):
        configuration = TypeAdapter(Configuration).validate_python(
            run(tmp_path, worker + PRINT_CONFIGURATION, shell, imports)
        )
        for snippet in write_settings(configuration, changes):
            if snippet.place.code in ("in_environment", "in_publishers"):
                (shell if snippet.place.code == "in_environment" else imports).extend(snippet.lines)
            else:
                paste(tmp_path, snippet)
    options = {"global_keyprefix": "shop:", "confirm_publish": 1, "visibility_timeout": 900}
    for start in (worker, publisher):
        assert run(tmp_path, start + PRINT_SETTINGS, shell, imports) == [True, options]
    if place:
        assert {name: Path(tmp_path, place, name).read_text() for name in files} == files


def test_a_factory_that_names_no_variable_is_named(tmp_path):
    write_files(tmp_path, HOLDER | {"shop.py": "from celery import Celery\ndef make():\n    return Celery()"})
    configuration = TypeAdapter(Configuration).validate_python(run(tmp_path, FACTORY[0] + PRINT_CONFIGURATION, [], []))
    (snippet,) = write_settings(configuration, FIRST)
    assert (snippet.place.code, snippet.place.values) == ("in_factory", {"functions": "`shop.make`"})
