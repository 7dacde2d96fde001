"""What every kind of probe has in common."""

import asyncio
from concurrent.futures import Future

from redis import Redis

from comun.causes import Cause, Code
from comun.checks import Reading
from comun.config.targets import DEFAULT, Target
from comun.threads import DaemonThreads
from observatorio.probes.failures import Failure

MAX_STUCK_THREADS = 256  # maximum abandoned threads of the call center
MAX_STUCK_THREADS_NAMED = 32  # the same for each named target
_threads = DaemonThreads()


class Probe:
    """The probe of one target. The caller limits its duration by cancelling `run`."""

    host = ""  # the target's host name, if it has one
    is_serial = False  # whether the target's probes must run one at a time
    grace = 0.0  # seconds beyond the timeout before `run` is cancelled, for a probe that enforces the timeout itself
    untimed = 0.0  # seconds of the latest run that do not count as the target's latency
    store: Redis | None = None  # the suite's own, for a probe that keeps state between checks

    async def run(self, check_id: str) -> Failure | None:
        """Return None if the target is available. An exception counts as a failure of the receptor itself."""
        raise NotImplementedError

    def make_reading(self, seconds: float) -> Reading:
        """Return what the latest run measured. It took `seconds`."""
        return Reading(int(seconds * 1e6))

    def close(self) -> None:
        """Remove what the probe has put into its target, once the target is no longer watched. May block."""


class BlockingProbe(Probe):
    """A probe that makes a blocking call in a thread.

    Python cannot kill a thread, so one that outlives the timeout is abandoned. While `most_stuck` such threads are
    running, every check times out without a call.
    """

    def __init__(self, most_stuck: int) -> None:
        self._most_stuck = most_stuck
        self._stuck: set[Future[Failure | None]] = set()

    def call(self, check_id: str) -> Failure | None:
        raise NotImplementedError

    async def run(self, check_id: str) -> Failure | None:
        if len(self._stuck) >= self._most_stuck:
            return Failure(Cause(Code.TIMEOUT, f"{len(self._stuck)} stuck threads"))
        future = _threads.submit(self.call, check_id)
        try:
            return await asyncio.wrap_future(future)
        except asyncio.CancelledError:
            self._stuck.add(future)
            future.add_done_callback(self._stuck.discard)
            raise


def get_stuck_limit(target: Target) -> int:
    return MAX_STUCK_THREADS if target.name == DEFAULT else MAX_STUCK_THREADS_NAMED
