"""Follow the line numbers of each process that writes a journal, to find missing and repeated lines."""

from dataclasses import dataclass, field

from experimento.account.gaps import Gap


@dataclass(slots=True)
class Writer:
    """A process that writes a journal: its highest line number so far, and the gaps below it."""

    host: str
    name: str  # `HOST/PROCESS`
    index: int  # in the order of appearance
    last: int = 0
    at: int = 0  # the time of that line
    gaps: list[Gap] = field(default_factory=list)

    def has(self, number: int) -> bool:
        """Return whether this line was read before."""
        return number <= self.last and not any(gap.first <= number <= gap.last for gap in self.gaps)

    def note(self, number: int, at: int) -> None:
        """Record a new line."""
        if number > self.last:
            if number > self.last + 1:
                self.gaps.append(Gap(self.host, self.last + 1, number - 1, at, since=self.at))
            self.last, self.at = number, at
        else:  # threads may write their lines out of order
            self.gaps = [part for gap in self.gaps for part in gap.without(number)]


class Writers(dict[tuple[str, str], Writer]):
    """The writers by host and process. Looking one up creates it."""

    def __init__(self) -> None:
        super().__init__()
        self.listed: list[Writer] = []  # by index

    def __missing__(self, key: tuple[str, str]) -> Writer:
        self[key] = writer = Writer(key[0], "/".join(key), len(self))
        self.listed.append(writer)
        return writer
