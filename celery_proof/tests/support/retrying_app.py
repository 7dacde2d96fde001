"""Tasks that call the bench's HTTP sink, and retry in each of the usual ways."""

import os
import time
from datetime import timedelta
from pathlib import Path
from urllib.request import urlopen

from celery import Celery
from celery.signals import task_failure

app = Celery("retrying_app", broker=os.environ["BROKER_URL"], backend=os.environ["RESULT_URL"])


def post(url):
    urlopen(url, b"").close()  # noqa: S310 - the sink


@app.task(name="charge", bind=True, max_retries=None, default_retry_delay=3_000)
def charge(self, url, way="retry"):
    try:
        post(url)
    except OSError as exc:
        if way == "retry":
            raise self.retry() from exc
        if way == "eta":
            raise self.retry(eta=app.now() + timedelta(hours=1)) from exc
        charge.apply_async((url, way), countdown=600)


@app.task(name="backoff", autoretry_for=(OSError,), retry_backoff=300, retry_jitter=False)
def backoff(url):
    post(url)


@app.task(name="locked", bind=True)
def locked(self, url):
    lock = Path("lock")
    lock.mkdir()
    try:
        post(url)
    except OSError as exc:
        raise self.retry() from exc
    finally:
        time.sleep(0.2)  # long enough for a retry to overtake this run
        lock.rmdir()


@app.task(name="loop")
def loop(url, times, lease=""):
    """Return the numbers of the calls that failed. The first failure removes `lease`."""
    failures = []
    for number in range(1, times + 1):
        try:
            post(url)
        except OSError:
            failures.append(number)
            if lease:
                Path(lease).unlink(missing_ok=True)
    return failures


@app.task(name="remind")
def remind(url):
    charge.apply_async((url,), countdown=3_000)


@app.task(name="bounded", time_limit=600)
def bounded(url):
    post(url)


@app.task(name="handle", bind=True, max_retries=0)
def handle(self, url, way="raise"):
    try:
        post(url)
    except OSError as exc:
        if way == "inspect":
            return exc.code  # only an error with a response has one
        if way == "translate":
            raise ValueError(url)  # noqa: B904 - as applications do
        if way == "retry":
            self.retry()
        if way == "unsendable":
            self.retry(args=[object()], max_retries=1)
        raise


@app.task(name="retry_unsendable", autoretry_for=(OSError,), retry_kwargs={"args": [object()]})
def retry_unsendable(url):
    post(url)


@app.task(name="fall_back")
def fall_back(url):
    try:
        int(url)
    except ValueError:
        Path("fallback").write_text(url)


def fail_in_callback(_task, error, *_args):
    if isinstance(error, OSError):  # Celery calls it again with its own error, and a second one ends a solo worker
        int("callback")


@app.task(name="with_on_failure", on_failure=fail_in_callback)
def with_on_failure(url):
    post(url)


@app.task(name="with_receiver")
def with_receiver(url):
    post(url)


@task_failure.connect
def fail_in_receiver(sender, **_signal):
    if sender.name == "with_receiver":
        int("callback")
