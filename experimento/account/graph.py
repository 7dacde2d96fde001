"""An application's task graph with its counts and losses, laid out as boxes and arrows or exported to Mermaid."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from experimento.account.outcomes import Account, Outcome, Reason
from experimento.journal.lazy import get_loaded
from experimento.journal.tasks import Stage, Task, find_request

UNDELIVERED_REASONS = (Stage.HANDED_OVER, Reason.NO_JOURNAL, Reason.SOME_WAIT)  # no worker received the task
BOX_WIDTH = 190  # SVG units
BOX_HEIGHT = 74
_COLUMN_GAP = 80
_ROW_GAP = 46
LOST_LABEL = N_("perdidas: {n}")
_LABEL_LENGTH = 19  # characters that fit in a box
_PAGE_WIDTH = 1_040  # available pixels
_MIN_SCALE = 0.7
_MARGIN = 26  # margin, with room for the loss markers


@dataclass(slots=True)
class Hop:
    """Totals for all tasks with one name. `vanished` counts requests; the other fields count tasks or events."""

    name: str
    queues: set[str] = field(default_factory=set)
    stages: Counter[Stage] = field(default_factory=Counter)
    published: int = 0  # messages, including retries
    started: int = 0  # runs
    vanished: Counter[bool] = field(default_factory=Counter)  # requests lost here; True: before a worker had them
    depth: int = 0  # distance from a root task

    @property
    def total(self) -> int:
        return self.stages.total()


@dataclass(frozen=True, slots=True)
class TaskGraph:
    """The task graph: hops sorted by depth, and the number of tasks published along each edge."""

    hops: tuple[Hop, ...]
    edges: Mapping[tuple[str, str], int]


def build_task_graph(account: Account) -> TaskGraph:
    """Build the task graph of the requests in an account."""
    tasks = account.sample
    endings = get_loaded(account.endings)
    hops: dict[str, Hop] = {}
    edges = Counter[tuple[str, str]]()
    for task_id, task in tasks.items():
        if find_request(task_id, tasks) in endings:
            hop = hops.get(task.name) or hops.setdefault(task.name, Hop(task.name))
            hop.queues.add(task.queue)
            hop.stages[task.stage] += task.copies
            hop.published += task.published * task.copies
            hop.started += task.started * task.copies
            edges[_get_name(tasks.get(task.parent)), task.name] += task.copies
    for ending in account.of(Outcome.LOST).values():
        if ending.task:
            hops[tasks[ending.task].name].vanished[ending.cause in UNDELIVERED_REASONS] += 1
    _measure_depth(hops, edges)
    inner_edges = {pair: times for pair, times in edges.items() if pair[0] in hops and pair[0] != pair[1]}
    return TaskGraph(tuple(sorted(hops.values(), key=lambda hop: hop.depth)), inner_edges)


def _get_name(task: Task | None) -> str:
    return task.name if task else ""


def _measure_depth(hops: Mapping[str, Hop], edges: Mapping[tuple[str, str], int]) -> None:
    """Set each hop's depth by a breadth-first search from the root tasks. Cycles are allowed."""
    children: dict[str, list[str]] = defaultdict(list)
    for parent, name in edges:
        children[parent].append(name)
    level = children[""] or list(hops)
    depth = 0
    while level:
        for name in level:
            hops[name].depth = depth
        depth += 1
        next_level = dict.fromkeys(name for parent in level for name in children.pop(parent, ()))
        level = [name for name in next_level if name in children or not hops[name].depth]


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
        return self.hop.name if len(self.hop.name) <= _LABEL_LENGTH else f"…{self.hop.name[1 - _LABEL_LENGTH :]}"


@dataclass(frozen=True, slots=True)
class Diagram:
    """Boxes and arrows. Each arrow is an SVG path, a stroke width and a task count."""

    boxes: tuple[Box, ...]
    arrows: tuple[tuple[str, float, int], ...]
    width: int
    height: int

    @property
    def scale(self) -> float:
        """Pixels per SVG unit. A diagram that does not fit at the minimum scale is scrolled."""
        return max(_MIN_SCALE, min(1, _PAGE_WIDTH / self.width))


def lay_out_graph(path: TaskGraph) -> Diagram:
    """Place the hops in columns by their depth."""
    box_counts = Counter[int]()
    boxes: dict[str, Box] = {}
    for hop in path.hops:
        x = _MARGIN + hop.depth * (BOX_WIDTH + _COLUMN_GAP)
        y = _MARGIN + box_counts[hop.depth] * (BOX_HEIGHT + _ROW_GAP)
        box_counts[hop.depth] += 1
        boxes[hop.name] = Box(hop, x, y, _split_status_bar(hop))
    max_count = max(path.edges.values(), default=1)
    arrows = [
        (_draw_arrow(boxes[source], boxes[target]), 1.5 + 6 * times / max_count, times)
        for (source, target), times in path.edges.items()
    ]
    width = max((box.x for box in boxes.values()), default=0) + BOX_WIDTH + _MARGIN
    return Diagram(
        tuple(boxes.values()),
        tuple(arrows),
        width,
        max(box_counts.values(), default=1) * (BOX_HEIGHT + _ROW_GAP) + _MARGIN,
    )


def _split_status_bar(hop: Hop) -> tuple[tuple[str, int, int], ...]:
    """Split a box's status bar into done, failed, pending and lost segments, each wide enough to be visible."""
    kinds = {
        "done": hop.stages[Stage.FINISHED],
        "failed": hop.stages[Stage.FAILED],
        "pending": sum(times for stage, times in hop.stages.items() if stage.is_pending),
        "lost": sum(times for stage, times in hop.stages.items() if stage.is_lost and hop.vanished),
    }
    parts = []
    x = 0
    for kind, times in kinds.items():
        if times:
            width = max(4, round(BOX_WIDTH * times / hop.total))
            parts.append((kind, min(x, BOX_WIDTH - 4), min(width, BOX_WIDTH - x)))
            x = min(x + width, BOX_WIDTH - 4)
    return tuple(parts)


def _draw_arrow(source: Box, target: Box) -> str:
    x1 = source.x + BOX_WIDTH
    y1 = source.y + BOX_HEIGHT // 2
    x2 = target.x
    y2 = target.y + BOX_HEIGHT // 2
    if x2 <= source.x:  # back edge: curve below the boxes
        low = max(source.y, target.y) + BOX_HEIGHT + _ROW_GAP // 2
        x1 -= BOX_WIDTH // 2
        x2 += BOX_WIDTH // 2
        return f"M{x1},{source.y + BOX_HEIGHT} C{x1},{low} {x2},{low} {x2},{target.y + BOX_HEIGHT}"
    bend = (x2 - x1) // 2
    return f"M{x1},{y1} C{x1 + bend},{y1} {x2 - bend},{y2} {x2},{y2}"


def render_mermaid(path: TaskGraph) -> str:
    """Return a Mermaid flowchart with the finished and total count of each task, and the requests lost there."""
    names = {hop.name: f"t{index}" for index, hop in enumerate(path.hops)}
    lines = ["flowchart LR"]
    for hop in path.hops:
        progress = f"{count(hop.stages[Stage.FINISHED])} / {count(hop.total)}"
        lines.append(f'    {names[hop.name]}["{_escape_label(hop.name)}<br>{progress}"]')
        if lost := hop.vanished.total():
            lines.append(f'    {names[hop.name]} -.-> {names[hop.name]}x(["{_(LOST_LABEL, n=count(lost))}"]):::lost')
    lines += [f"    {names[a]} -->|{count(times)}| {names[b]}" for (a, b), times in path.edges.items()]
    return "\n".join([*lines, "    classDef lost fill:#b8173f,color:#fff,stroke:none", ""])


def _escape_label(name: str) -> str:
    return "".join(char if char.isalnum() or char in "._- " else f"#{ord(char)};" for char in name)
