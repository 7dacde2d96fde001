"""Lay out the task graph as boxes and arrows for SVG, or export it to Mermaid."""

from collections import Counter
from dataclasses import dataclass

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from experimento.account.hops import Hop, Path
from experimento.account.tasks import Stage

WIDE, HIGH = 190, 74  # box size, in SVG units
_ACROSS, _DOWN = 80, 46  # gaps between columns and between rows
LOST = N_("perdidas: {n}")
_LETTERS = 19  # characters that fit in a box
_PAGE, _SMALLEST = 1_040, 0.7  # available width in pixels; minimum scale
_EDGE = 26  # margin, with room for the loss markers


@dataclass(frozen=True, slots=True)
class Box:
    """A hop's box: its top left corner and the segments of its status bar."""

    hop: Hop
    x: int
    y: int
    parts: tuple[tuple[str, int, int], ...]  # kind, x offset, width

    @property
    def label(self) -> str:
        """The task name, shortened from the left because tasks of one module differ at the end."""
        return self.hop.name if len(self.hop.name) <= _LETTERS else f"…{self.hop.name[1 - _LETTERS :]}"


@dataclass(frozen=True, slots=True)
class Picture:
    """Boxes and arrows. Each arrow is an SVG path, a stroke width and a task count."""

    boxes: tuple[Box, ...]
    arrows: tuple[tuple[str, float, int], ...]
    width: int
    height: int

    @property
    def scale(self) -> float:
        """Pixels per SVG unit. A diagram that does not fit at the minimum scale is scrolled."""
        return max(_SMALLEST, min(1, _PAGE / self.width))


def draw(path: Path) -> Picture:
    """Place the hops in columns by their depth."""
    filled = Counter[int]()
    boxes: dict[str, Box] = {}
    for hop in path.hops:
        x, y = _EDGE + hop.depth * (WIDE + _ACROSS), _EDGE + filled[hop.depth] * (HIGH + _DOWN)
        filled[hop.depth] += 1
        boxes[hop.name] = Box(hop, x, y, _parts(hop))
    most = max(path.edges.values(), default=1)
    arrows = [
        (_arrow(boxes[before], boxes[after]), 1.5 + 6 * times / most, times)
        for (before, after), times in path.edges.items()
    ]
    width = max((box.x for box in boxes.values()), default=0) + WIDE + _EDGE
    return Picture(
        tuple(boxes.values()), tuple(arrows), width, max(filled.values(), default=1) * (HIGH + _DOWN) + _EDGE
    )


def _parts(hop: Hop) -> tuple[tuple[str, int, int], ...]:
    """Split a box's status bar into done, failed, pending and lost segments, each wide enough to be visible."""
    kinds = {
        "done": hop.stages[Stage.FINISHED],
        "failed": hop.stages[Stage.FAILED],
        "pending": sum(times for stage, times in hop.stages.items() if stage.is_pending),
        "lost": sum(times for stage, times in hop.stages.items() if stage.is_lost and hop.vanished),
    }
    parts, x = [], 0
    for kind, times in kinds.items():
        if times:
            wide = max(4, round(WIDE * times / hop.total))
            parts.append((kind, min(x, WIDE - 4), min(wide, WIDE - x)))
            x = min(x + wide, WIDE - 4)
    return tuple(parts)


def _arrow(before: Box, after: Box) -> str:
    x1, y1, x2, y2 = before.x + WIDE, before.y + HIGH // 2, after.x, after.y + HIGH // 2
    if x2 <= before.x:  # back edge: curve below the boxes
        low = max(before.y, after.y) + HIGH + _DOWN // 2
        x1, x2 = x1 - WIDE // 2, x2 + WIDE // 2
        return f"M{x1},{before.y + HIGH} C{x1},{low} {x2},{low} {x2},{after.y + HIGH}"
    bend = (x2 - x1) // 2
    return f"M{x1},{y1} C{x1 + bend},{y1} {x2 - bend},{y2} {x2},{y2}"


def mermaid(path: Path) -> str:
    """Return a Mermaid flowchart with the finished and total count of each task, and the requests lost there."""
    names = {hop.name: f"t{place}" for place, hop in enumerate(path.hops)}
    lines = ["flowchart LR"]
    for hop in path.hops:
        lines.append(
            f'    {names[hop.name]}["{_quoted(hop.name)}<br>{count(hop.stages[Stage.FINISHED])} / {count(hop.total)}"]'
        )
        if lost := hop.vanished.total():
            lines.append(f'    {names[hop.name]} -.-> {names[hop.name]}x(["{_(LOST, n=count(lost))}"]):::lost')
    lines += [f"    {names[a]} -->|{count(times)}| {names[b]}" for (a, b), times in path.edges.items()]
    return "\n".join([*lines, "    classDef lost fill:#b8173f,color:#fff,stroke:none", ""])


def _quoted(name: str) -> str:
    return "".join(char if char.isalnum() or char in "._- " else f"#{ord(char)};" for char in name)
