"""Run one role of the suite under callgrind, on fixed input, and write a profile after each batch.

`benchmarks.instructions` runs this file by its path, with the measured checkout on PYTHONPATH. It therefore uses only
the names of docs/python-api.md, which every release has. Arguments: the role's module, its queue, the number of its
hop, the number of batches and their size.
"""

import asyncio
import gc
import os
import random
import subprocess
import sys
import threading
import time
from importlib import import_module
from typing import Any

FIRST_REQUEST_NS = 1_800_000_000 * 10**9  # an id contains its time, and the receptor's answer depends on the id
STEP_NS = 10**7  # between two batches, and between two hops
REQUEST_THREADS = ("intake", "publisher")  # all other threads run on timers
REQUEST = {
    "type": "http",
    "http_version": "1.1",
    "method": "GET",
    "path": "/status",
    "query_string": b"",
    "headers": [(b"host", b"127.0.0.1:5000")],
    "server": ("127.0.0.1", 5000),
    "client": ("127.0.0.1", 50_000),
}


class BatchCounter:
    """Counts the finished batches, and derives the wall clock from that count."""

    def __init__(self, hop: int) -> None:
        self.finished = 0
        self._hop = hop

    def read_clock(self) -> int:
        return FIRST_REQUEST_NS + (self.finished + self._hop) * STEP_NS

    def finish_batch(self) -> None:
        self.finished += 1
        if self.finished == 1:
            gc.collect()
            gc.freeze()  # as under `up`, collections skip the imported modules
            _start_counting()
        os.getloadavg()  # callgrind writes a profile whenever this C function is called


def _start_counting() -> None:
    """Turn callgrind's instrumentation on. With it on from the start, the imports would take a minute."""
    with subprocess.Popen(["vgdb", f"--pid={os.getpid()}", "--max-invoke-ms=0", "instrumentation", "on"]) as command:
        while command.poll() is None:  # valgrind reads the command only while this process runs code
            pass


def _remove_variation(counter: BatchCounter) -> None:
    """Fix the clocks, the random numbers and the order of threads, and start no thread that runs on a timer.

    Call it before importing any library, because libraries keep their own reference to `time.monotonic`.
    """
    start_thread = threading.Thread.start

    def start_request_thread(thread: threading.Thread) -> None:
        if thread.name in REQUEST_THREADS:
            start_thread(thread)

    threading.Thread.start = start_request_thread  # type: ignore[method-assign, assignment]
    time.time_ns = counter.read_clock
    time.monotonic = lambda: 1_000.0  # on a busy machine, timers would otherwise run in more batches
    random.seed(0)
    sys.setswitchinterval(60)  # a thread runs until it blocks, so all requests of a batch share one write


async def _serve_requests(server: Any, queue: str, counter: BatchCounter, batches: int, batch_size: int) -> None:
    """Call the API with concurrent requests, and leave one message for each batch in `queue`."""

    async def check_response(message: dict[str, Any]) -> None:
        if message.get("status", 200) != 200:
            raise SystemExit(f"GET /status: {message['status']}")

    broker = import_module("redis").Redis.from_url(os.environ["BROKER_URL"], socket_timeout=None)
    # The first request starts the API's threads, which would split its batch into two messages. It goes no further.
    await asyncio.create_task(server(REQUEST, None, check_response))  # a task lets the loop wake the publisher
    broker.blpop(queue)
    while counter.finished < batches:
        await asyncio.gather(*(server(REQUEST, None, check_response) for _request in range(batch_size)))
        # The publisher polls while a queue has messages, so they wait under another key.
        broker.blmove(queue, "published", 0, "RIGHT", "LEFT")
        counter.finish_batch()
    broker.rename("published", queue)


def _consume_messages(celery: Any, queue: str, counter: BatchCounter, batches: int) -> None:
    """Run a real worker, with the options that `up` gives it, until it has handled every batch."""

    def finish_task(state: str, **_signal: Any) -> None:
        if state != "SUCCESS":  # the next role would wait for this batch for ever
            os._exit(1)
        counter.finish_batch()
        if counter.finished == batches:
            os._exit(0)

    import_module("celery.signals").task_postrun.connect(finish_task)
    celery.worker_main(["--quiet", "worker", "--pool=solo", "--loglevel=info", "--without-heartbeat", "-Q", queue])


def main(module_name: str, queue: str, hop: int, batches: int, batch_size: int) -> None:
    counter = BatchCounter(hop)
    _remove_variation(counter)
    role = import_module(module_name)
    if hop == 1:
        import_module("uvloop").run(_serve_requests(role.server, queue, counter, batches, batch_size))
        os._exit(0)  # an API that exits in order waits for its checks to end, and here its clock stands still
    else:
        _consume_messages(role.celery, queue, counter, batches)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:]))
