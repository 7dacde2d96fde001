"""HTTP services whose capacity is known, in requests a second."""

import asyncio
import threading
import time
import uuid
from contextlib import contextmanager

from aiohttp import web


class Clerks:
    """Some clerks who share one queue, and each take `seconds` for a job. A late timer does not slow them."""

    def __init__(self, number, seconds):
        self.capacity = number / seconds
        self._seconds = seconds
        self._free_at = [0.0] * number

    def measure_wait(self):
        return max(0.0, self._free_at[0] - time.monotonic())

    def book(self):
        """Queue a job, and return the seconds until it is done."""
        seconds = self.measure_wait() + self._seconds
        self._free_at = [*self._free_at[1:], time.monotonic() + seconds]
        return seconds


def make_queueing(clerks, longest_wait=float("inf")):
    """Answer when the job is done, or refuse it if it would wait too long."""

    async def handle(_request):
        if clerks.measure_wait() > longest_wait:
            return web.Response(status=503)
        await asyncio.sleep(clerks.book())
        return web.json_response({})

    return handle


def make_accepting(clerks, log):
    """Answer at once, and append the job's id to `log` when it is done."""
    log.touch()

    def finish(job):
        with log.open("a", encoding="utf-8") as file:
            file.write(f"{job}\n")

    async def handle(_request):
        job = uuid.uuid4().hex
        asyncio.get_running_loop().call_later(clerks.book(), finish, job)
        return web.json_response({"id": job}, status=202)

    return handle


@contextmanager
def serving(handle):
    """Serve from a thread, and yield the URL."""

    async def start():
        runner = web.ServerRunner(web.Server(handle, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, backlog=2_048).start()
        return runner

    loop = asyncio.new_event_loop()
    runner = loop.run_until_complete(start())
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}/"
    finally:
        asyncio.run_coroutine_threadsafe(runner.cleanup(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
