"""What a witness answers: how many effects it has for each id. It may know a request by the id of any of its tasks."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping

WitnessReader = Callable[[Collection[str]], Mapping[str, int]]


class Effects(dict[str, int]):
    """A witness's answer: the number of effects by id, and the limits of that answer."""

    def __init__(
        self,
        seen: Mapping[str, int] | None = None,
        *,
        doubt: str = "",
        counts: bool = True,
        complete_since: tuple[float, str] = (0.0, ""),
    ) -> None:
        super().__init__(seen or {})
        self.doubt = doubt  # why the witness could not be read at all
        self.counts = counts  # whether a second effect would show
        self.complete_since = complete_since  # epoch seconds before which effects may have been deleted, and why
        self.unanswered: dict[str, str] = {}  # id → why the witness gave no answer for it
        self.hint = ""  # likely cause if the witness knows no request at all
        self.unfinished = ""  # the id on a last line without an ending. It is counted, but `12` may become `120`
        self.earlier = set[str]()  # in a run, the ids that were asked about and have effects only from before it


class EffectSource(ABC):
    """A `WitnessReader` that a run can also read before its load and during it. Each reading raises SuiteError."""

    is_poll_exact = True  # otherwise a poll may show an effect that is never committed

    @abstractmethod
    def __call__(self, ids: Collection[str]) -> Effects:
        """Return the effects of these ids, and perhaps of others."""

    def poll(self, ids: Collection[str]) -> Effects:
        """Like a call, while the system is under load."""
        return self(ids)

    def read_earlier(self) -> Mapping[str, int] | WitnessReader:
        """Return the effects of every id, or a reader of the present contents if it takes ids to interpret them."""
        return self(())

    def close(self) -> None:  # noqa: B027 most have nothing to release
        """End a reading that another thread has under way."""
