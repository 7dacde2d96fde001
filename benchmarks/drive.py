"""Run one closed-loop load without pauses and print the result as JSON.

Usage: `drive.py KIND URL USERS REQUESTS-PER-USER`. KIND is `bare` (a minimal aiohttp client) or `generator` (the load
generator of the project on the import path). That project may be another checkout, so this script imports nothing else
from it.
"""

import asyncio
import json
import sys
import time
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from experimento.runs.records import Record

Codes = Counter[int | None]  # responses by status code; None means no response
_TIMEOUT = 30.0  # seconds


def generator(url: str, users: int, requests_per_user: int) -> Codes:
    """Run the load with the project's generator."""
    from comun.config.settings import Settings  # noqa: PLC0415 - whichever project is on the path
    from experimento.system.suite import load_suite_system  # noqa: PLC0415
    from experimento.workload.load import ClosedModel, LoadGenerator  # noqa: PLC0415

    codes = Codes()

    def collect(new: list[Record]) -> None:
        codes.update(record.code for record in new)

    model = ClosedModel(users, requests_per_user, 0)
    LoadGenerator(load_suite_system(Settings(), url), model, timeout=_TIMEOUT).run(collect)
    return codes


def bare(url: str, users: int, requests_per_user: int) -> Codes:
    """Run the load with one aiohttp session, recording only status codes."""
    return asyncio.run(_bare(url, users, requests_per_user))


async def _bare(url: str, users: int, requests_per_user: int) -> Codes:
    import aiohttp  # noqa: PLC0415 - keeps the import cost out of the other kind

    codes = Codes()
    timeout = aiohttp.ClientTimeout(total=_TIMEOUT)
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), timeout=timeout) as session:

        async def use() -> None:
            for _ in range(requests_per_user):
                async with session.get(url) as response:
                    await response.read()
                codes[response.status] += 1

        await asyncio.gather(*(use() for _ in range(users)))
    return codes


KINDS: dict[str, Callable[[str, int, int], Codes]] = {"generator": generator, "bare": bare}


def main(kind: str, url: str, users: str, requests_per_user: str) -> None:
    """Run one load and print its request counts, duration and CPU time."""
    started = time.monotonic()
    cpu = time.process_time()
    codes = KINDS[kind](url, int(users), int(requests_per_user))
    taken = time.monotonic() - started
    used = time.process_time() - cpu
    print(json.dumps({"requests": codes.total(), "not_200": codes.total() - codes[200], "seconds": taken, "cpu": used}))


if __name__ == "__main__":
    main(*sys.argv[1:])
