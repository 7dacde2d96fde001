"""The failures among a target's latest answers, which show an outage that never fails often enough in a row."""

from math import ceil
from typing import NamedTuple

from comun.causes import Share


class Lapse(NamedTuple):
    """A failed answer."""

    age: int  # answers since then
    at: int  # microseconds; 0 if the target went unobserved afterwards, so that no outage is dated from it


class Window(NamedTuple):
    """The recent failures, except those of an outage that has ended or that a streak has opened."""

    lapses: tuple[Lapse, ...] = ()  # oldest first
    is_tripped: bool = False  # they have opened the current outage
    recovered: int = 0  # microseconds; the end of the last outage

    @property
    def share(self) -> Share:
        return Share(len(self.lapses), self.lapses[0].age + 1)

    @property
    def blocks_recovery(self) -> bool:
        return self.is_tripped and len(self.lapses) > 1

    def add_answer(self, size: int, failed_at: int | None) -> Window:
        lapses = [Lapse(age + 1, at) for age, at in self.lapses]
        if failed_at is not None:
            lapses.append(Lapse(0, failed_at))
        return self._replace(lapses=tuple(lapse for lapse in lapses if lapse.age < size))

    def must_trip(self, size: int) -> bool:
        """Return whether the latest answer has failed, and with it a quarter of `size`."""
        return bool(self.lapses) and self.lapses[-1].age == 0 and len(self.lapses) >= size / 4

    def find_start(self) -> int:
        """Return the time of the first failure since the last outage, and since the last unobserved time."""
        return next((at for _age, at in self.lapses if at > self.recovered), self.lapses[-1].at)

    def drop_streak(self, length: int) -> Window:
        return self._replace(lapses=tuple(lapse for lapse in self.lapses if lapse.age >= length))

    def drop_times(self) -> Window:
        """Forget when the failures before the latest answer were."""
        return self._replace(lapses=tuple(Lapse(age, 0 if age else at) for age, at in self.lapses))

    def end_outage(self, at: int) -> Window:
        return Window(() if self.is_tripped else self.lapses, recovered=at)


def compute_window_size(failures: int) -> int:
    """Return the answers in the window: 20 for the default of 3 consecutive `failures`, and more in proportion.

    Chance alone then adds few incidents (benchmarks/README.md, "A target that fails now and then").
    """
    return ceil(20 * failures / 3)
