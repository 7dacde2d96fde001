"""Benchmark metrics, their medians across rounds and the ratios between contestants."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median


@dataclass(frozen=True)
class Figures:
    """Metrics of one load on one contestant; None marks a metric that needs a queue or was not measured."""

    round: int
    contestant: str
    connections: int
    http_per_second: float
    checks_per_second: float | None  # from the start of the load until the status file stops growing
    done_at_stop: float | None  # status lines when the load stops, as a share of the accepted checks
    not_200: int  # 4xx and 5xx responses, plus socket errors
    lost: int | None  # accepted checks without a status line once the file stops growing
    drained: bool  # False if the file was still growing at the timeout, so `lost` is unreliable
    cpu_per_1000: float  # CPU seconds of all processes per 1000 checks (requests, where there is no queue)
    peak_memory: float  # MB of all processes
    get_p50_ms: float  # of `GET /status` under the load
    get_p99_ms: float
    idle_get_ms: float | None  # median of `GET /status` of single requests
    idle_line_ms: float | None  # median from sending a single request to its status line
    idle_line_p99_ms: float | None


Goals = tuple[tuple[int, float], ...]  # (minimum connections, goal), in ascending order


@dataclass(frozen=True)
class Column:
    """Display format of a metric and the suite's goals for it (upper bounds)."""

    field: str
    title: str
    digits: int = 0
    scale: float = 1.0
    goals: Goals = ()


COLUMNS = (
    Column("http_per_second", "Peticiones HTTP por segundo"),
    Column("checks_per_second", "Consultas por segundo, de extremo a extremo"),
    Column("done_at_stop", "Terminadas al cesar la carga, %", 1, 100),
    Column("not_200", "Respuestas que no son 200"),
    Column("lost", "Perdidas"),
    Column("cpu_per_1000", "CPU por 1000 consultas, s", 3),
    Column("peak_memory", "Memoria máxima de todos los procesos, MB", goals=((1, 320), (1_000, 380))),
    Column("get_p50_ms", "GET bajo carga, mediana, ms", 2),
    Column("get_p99_ms", "GET bajo carga, p99, ms", 2),
    Column("idle_get_ms", "GET en reposo, mediana, ms", 2),
    Column("idle_line_ms", "Del GET a la línea en reposo, mediana, ms", 2, goals=((1, 8),)),
    Column("idle_line_p99_ms", "Del GET a la línea en reposo, p99, ms", 2, goals=((1, 15),)),
)


@dataclass(frozen=True)
class Ratio:
    """The ratio of two contestants' metrics, with its goals (lower bounds)."""

    title: str
    above: tuple[str, str]  # contestant, field
    below: tuple[str, str]
    goals: Goals = ()


_SERVED = ("suite", "checks_per_second")
_COST = ("suite", "cpu_per_1000")
_HOOKED = ("hooked", "checks_per_second")
RATIOS = (
    Ratio("Consultas/s, suite / naive", _SERVED, ("naive", "checks_per_second"), ((1, 40), (100, 120))),
    Ratio("Consultas/s, suite / huey", _SERVED, ("huey", "checks_per_second"), ((100, 21),)),
    Ratio("Consultas/s, suite / synced", _SERVED, ("synced", "checks_per_second")),
    # Each against its own limit: `suite` skips Flask, `hooked` does not.
    Ratio("Consultas/s, suite / HTTP de asgi", _SERVED, ("asgi", "http_per_second")),
    Ratio("Consultas/s, hooked / HTTP de ceiling", _HOOKED, ("ceiling", "http_per_second")),
    Ratio("Consultas/s, hooked / suite", _HOOKED, _SERVED, ((100, 0.35),)),
    Ratio("CPU por consulta, naive / suite", ("naive", "cpu_per_1000"), _COST, ((100, 140),)),
    Ratio("CPU por consulta, huey / suite", ("huey", "cpu_per_1000"), _COST),
    Ratio("CPU por consulta, synced / suite", ("synced", "cpu_per_1000"), _COST),
    # Against another checkout of the project.
    Ratio("Consultas/s, suite / beside", _SERVED, ("beside", "checks_per_second"), ((1, 0.95),)),
    Ratio("CPU por consulta, beside / suite", ("beside", "cpu_per_1000"), _COST),
)


def goal(goals: Goals, connections: int) -> float | None:
    """Return the goal that applies at this number of connections, if any."""
    return next((wanted for least, wanted in reversed(goals) if least <= connections), None)


def values(figures: Sequence[Figures], contestant: str, field: str) -> list[float]:
    """Return a field of a contestant in each round in which it was taken."""
    taken = (getattr(result, field) for result in figures if result.contestant == contestant)
    return [float(value) for value in taken if value is not None]


def middle(figures: Sequence[Figures], contestant: str, field: str) -> float | None:
    """Return the median of a field over the rounds; None if it was never taken."""
    taken = values(figures, contestant, field)
    return median(taken) if taken else None


def ratios(figures: Sequence[Figures], ratio: Ratio) -> list[float]:
    """Return the ratio for each round, in order.

    Both values come from the same round, minutes apart, so drift in the machine's speed cancels out.
    """
    pairs = zip(values(figures, *ratio.above), values(figures, *ratio.below), strict=False)
    return [above / below for above, below in pairs if below]


def percentile(sample: Sequence[float], share: float) -> float:
    """Return the smallest value that at least `share` of the sample does not exceed (nearest rank)."""
    ordered = sorted(sample)
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]
