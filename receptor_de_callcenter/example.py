"""Example Python components: `RECEPTOR_MODEL=python:receptor_de_callcenter.example:has_room make run`.

Each function takes a check's id and returns whether the component is available. An exception, or a call that takes
longer than RECEPTOR_TIMEOUT, counts as unavailable. `redundant` and `voting` demonstrate two availability tactics (see
docs/experiments.md).
"""

import shutil
import time
from collections.abc import Callable

from comun.draws import draw_first_number
from comun.installation import WORK_DIR

ENOUGH = 100_000_000  # bytes
LINES = 3
LINE_AVAILABILITY = 0.9
LINE_TAKES = 0.02  # seconds
Line = Callable[[str, int], bool]


def has_room(check_id: str) -> bool:
    """Return whether the project's disk has more than ENOUGH bytes free."""
    return shutil.disk_usage(WORK_DIR).free > ENOUGH


def simulated_line(check_id: str, number: int) -> bool:
    """Call a simulated phone line. It takes 20 ms and is 90 % available, independently of the other lines."""
    time.sleep(LINE_TAKES)
    return draw_first_number(check_id, seed=number) < LINE_AVAILABILITY


def redundant(check_id: str, call: Line = simulated_line) -> bool:
    """Call the lines one after another until one is available: 1 - 0.1³ = 99.9 %, with 1.11 calls on average."""
    return any(call(check_id, number) for number in range(LINES))


def voting(check_id: str, call: Line = simulated_line) -> bool:
    """Call all three lines and take the majority: 0.9³ + 3 · 0.9² · 0.1 = 97.2 %, always with three calls."""
    return sum(call(check_id, number) for number in range(LINES)) > LINES / 2
