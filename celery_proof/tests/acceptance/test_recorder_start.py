"""A process that starts only without the recorder is reported with its error, and runs again as it did."""

import psutil
import pytest

from celery_accounting.settings import PAUSES_VARIABLE
from celery_proof.tests.support.manual_shop import manual_shop, read_examples, write_task
from experimento.exits import Exit

FAIL_WITH_RECORDER = """
import sys, time
if "celery_accounting.effects.hooks" in sys.modules and {word!r} in sys.orig_argv:
    time.sleep({delay})
    raise TypeError("no engine for postgresql://shop:hunter2@db/shop")
"""


@pytest.mark.parametrize(
    ("name", "word", "delay"),
    [
        ("worker", "worker", 0),
        pytest.param("web", "runserver", 0, marks=pytest.mark.slow),
        pytest.param("relay", "shop.relay", 0, marks=pytest.mark.slow),
        pytest.param("relay", "shop.relay", 8, marks=pytest.mark.slow),  # after the others are ready
    ],
)
def test_a_process_that_the_recorder_breaks_is_named_and_put_back(tmp_path, name, word, delay):
    with manual_shop(tmp_path) as shop:
        shop.start(read_examples("An outbox") | write_task("order.save()"), relay="shop.relay", has_pauses=False)
        with (shop.folder / "shop" / "__init__.py").open("a") as package:
            package.write(FAIL_WITH_RECORDER.format(word=word, delay=delay))
        done, report = shop.prove()
        (reason,) = (note.values["why"] for note in report.notes if note.code == "proof_aborted")
        assert reason.startswith(f"«{name}» no arranca con el registro de efectos")
        assert "TypeError: no engine" in reason
        assert "hunter2" not in done.stdout + reason
        assert done.returncode not in (Exit.MET, Exit.NOT_MET), done.stdout
        for process in ("worker", "web", "relay"):
            environment = psutil.Process(int((shop.folder / f"{process}.pid").read_text())).environ()
            assert "DJANGO_SETTINGS_MODULE" in environment
            assert PAUSES_VARIABLE not in environment
        assert not list(shop.folder.glob("**/undo-*.json"))


BROKEN_IMPORT = """
import sys, time
time.sleep(2 if "worker" in sys.orig_argv else 0)  # it is still starting when the web server has failed
import no_such_module
"""
EXIT_WHEN_READY = """
import os, threading
from celery.signals import worker_ready
def leave():
    os.write(2, b"no_such_module\\n")
    os._exit(3)
worker_ready.connect(lambda **_: threading.Timer(0.5, leave).start(), weak=False)
"""


@pytest.mark.slow
@pytest.mark.parametrize("edit", [BROKEN_IMPORT, EXIT_WHEN_READY], ids=["import", "exit"])
def test_a_worker_that_an_edit_broke_is_reported_with_its_error_and_its_log(tmp_path, edit):
    with manual_shop(tmp_path) as shop:
        shop.start(read_examples("An outbox") | write_task("order.save()"), relay="shop.relay", has_pauses=False)
        with (shop.folder / "shop" / "__init__.py").open("a") as package:
            package.write(edit)
        done, _report = shop.prove()
        assert "«worker» se ejecuta ahora" not in done.stdout
        assert "no_such_module" in done.stdout
        assert "worker.log" in done.stdout
