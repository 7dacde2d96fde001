"""The text of an injected error shows its cause, and no part of its URL."""

import uuid

import pytest

from tests.support import accounted
from tests.support.effects_bench import open_bench
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended
APP = """
import boto3, botocore.config, httpx, requests, urllib3
from tests.support.effects_app import app

@app.task(name="call", autoretry_for=(Exception,), max_retries=1, default_retry_delay=0)
def call(library, origin, value):
    url = f"{origin}/lists/{value}"
    if library == "requests":
        requests.post(url, timeout=9).raise_for_status()
    elif library == "urllib3":
        urllib3.PoolManager().request("POST", url)
    elif library == "httpx":
        httpx.post(url).raise_for_status()
    else:
        config = botocore.config.Config(retries={"max_attempts": 0})
        session = boto3.Session("test", "test", region_name="us-east-1")
        session.client("s3", endpoint_url=origin, config=config).put_object(Bucket="lists", Key=value)
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("texts")) as bench:
        (bench.folder / "caller.py").write_text(APP)
        bench.start_worker("-P", "solo", app="caller", AWS_EC2_METADATA_DISABLED="true")
        yield bench


@pytest.mark.parametrize(
    ("library", "fault", "cause"),
    [
        ("requests", "refused", "Connection refused"),
        ("urllib3", "refused", "Connection refused"),
        ("httpx", "unavailable", "503 Service Unavailable"),
        ("boto3", "refused", "Could not connect to the endpoint URL"),
    ],
)
def test_neither_a_retry_nor_a_failure_records_the_values_of_a_path(bench, library, fault, cause):
    arguments = [library, bench.constants["URL"], "garcia/garcia@example.org"]
    baseline = bench.client.send_task("call", arguments)
    baseline.get(timeout=60, interval=0.01)
    (effect,) = bench.read_effects(baseline.id)
    task = str(uuid.uuid4())
    bench.request_fault(task, effect.site, fault, is_permanent=True)
    bench.client.send_task("call", arguments, task_id=task, ignore_result=True)

    def read_details():
        return {event.kind: event.detail for event in accounted.events(bench.journal) if event.task == task}

    wait_until(lambda: "failed" in read_details(), 30)
    details = read_details()
    assert cause in details["retried"]
    assert cause in details["failed"]
    assert "garcia" not in str(details)
