"""A strictly increasing wall clock, in UTC microseconds."""

import threading
import time

from comun.checks import EARLIEST, LATEST
from comun.errors import WrongClock
from comun.i18n.language import N_

SET_BACK = 1_000_000  # microseconds; a larger backward jump counts as a clock reset and is followed


def read_wall_clock() -> int:
    """Return microseconds since the epoch."""
    return time.time_ns() // 1000


class Clock:
    """Strictly increasing microseconds since the epoch, except when the system clock is set back.

    No two events of a process share a timestamp, so each line of `logs.txt` maps to one check (decision 0005). The
    timestamps are for display: ordering, ageing and resending do not depend on them.
    """

    def __init__(self) -> None:
        self._last = 0
        self._lock = threading.Lock()

    def now(self) -> int:
        """Return the next timestamp. Raises WrongClock."""
        return self.take(1)[0]

    def take(self, count: int) -> range:
        """Return `count` consecutive timestamps, one for each check of a batch. Raises WrongClock."""
        with self._lock:
            wall = read_wall_clock()
            if not EARLIEST <= wall < LATEST:
                day = time.strftime("%Y-%m-%d", time.gmtime(wall // 1_000_000))
                raise WrongClock(N_("el reloj de esta máquina marca {day}: hay que corregirlo").format(day=day))
            was_set_back = self._last - wall > SET_BACK
            first = wall if was_set_back else max(wall, self._last + 1)
            self._last = first + count - 1
        return range(first, first + count)
