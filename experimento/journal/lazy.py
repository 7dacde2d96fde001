"""A mapping that loads most of its items only on demand."""

from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from functools import cache


class LazyMapping[Value](Mapping[str, Value]):
    """A mapping with `hidden` items besides the `loaded` ones.

    Its length, its loaded items and its missing keys are cheap. Iterating, or reading a hidden item, calls `load` once
    for the whole mapping.
    """

    def __init__(
        self,
        loaded: Mapping[str, Value],
        hidden: int,
        may_hide: Callable[[str], bool],
        load: Callable[[], Mapping[str, Value]],
    ) -> None:
        self.loaded = loaded
        self._hidden = hidden
        self._may_hide = may_hide
        self.load = cache(load)

    def __len__(self) -> int:
        return len(self.loaded) + self._hidden

    def __iter__(self) -> Iterator[str]:
        return iter(self.load())

    def __getitem__(self, key: str) -> Value:
        if self.load.cache_info().currsize:
            return self.load()[key]
        if key in self.loaded:
            return self.loaded[key]
        if self._may_hide(key):
            return self.load()[key]
        raise KeyError(key)

    def items(self) -> ItemsView[str, Value]:
        return self.load().items()

    def values(self) -> ValuesView[Value]:
        return self.load().values()

    def changed(self, change: Callable[[Mapping[str, Value]], Mapping[str, Value]]) -> LazyMapping[Value]:
        """Return the result of a change that leaves the hidden items as they are."""
        return LazyMapping(change(self.loaded), self._hidden, self._may_hide, lambda: change(self.load()))


def get_loaded[Value](items: Mapping[str, Value]) -> Mapping[str, Value]:
    """Return the items of a mapping that are in memory: all of them, unless it is `LazyMapping`."""
    return items.loaded if isinstance(items, LazyMapping) else items


def apply_change[Value](
    items: Mapping[str, Value], change: Callable[[Mapping[str, Value]], Mapping[str, Value]]
) -> Mapping[str, Value]:
    """Apply a change that leaves any hidden items as they are, without loading them."""
    return items.changed(change) if isinstance(items, LazyMapping) else change(items)
