"""Measure the CPU time and peak memory of `account` on large synthetic journals.

    python -m benchmarks.account_size [--tasks N] [--against CHECKOUT] [--workload mixed] [--failing 0.1] [--witness]

Each measurement is one process that runs the whole command, without a broker. With `--against`, another checkout reads
the same journals in alternation, and both must report the same outcomes. A million tasks take 0.9 GB in TMPDIR.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

import click

from benchmarks.account_journals import WORKLOADS, Application
from comun.installation import ROOT

_SHARE = click.FloatRange(0, 1)
_KIB = 1 if sys.platform == "darwin" else 1024  # the unit of ru_maxrss


class Cost(NamedTuple):
    """One run of the command."""

    seconds: float  # user and system CPU time
    megabytes: float  # peak resident memory
    totals: tuple[int, ...]  # the numbers in its last line: all requests, then those of each outcome


def measure(checkout: Path, arguments: Sequence[str | Path]) -> Cost:
    """Run `account` from a checkout."""
    argv = [sys.executable, "-m", "experimento", "account", "--broker", "", *arguments]
    environment = os.environ | {"PYTHONPATH": str(checkout), "LANGUAGE": "en"}
    with tempfile.TemporaryFile("w+") as output:
        process = subprocess.Popen(argv, cwd=checkout, env=environment, stdout=output, stderr=output)
        _pid, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        text = output.read()
    if process.returncode or not (line := re.search(r"^Requests: .*", text, re.MULTILINE)):
        raise click.ClickException(f"account in {checkout} exited with {process.returncode}:\n{text[-2_000:]}")
    totals = tuple(map(int, re.findall(r"\d+", re.sub(r"(?<=\d)\D(?=\d{3})", "", line[0]))))
    return Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss * _KIB / 1e6, totals)


@click.command(help=__doc__)
@click.option("--tasks", type=click.IntRange(1), default=1_000_000, show_default=True)
@click.option("--workload", type=click.Choice(list(WORKLOADS)), default="single", show_default=True)
@click.option("--hosts", type=click.IntRange(1), default=1, show_default=True)
@click.option("--failing", type=_SHARE, default=0.0, help="Share of the requests that fail.")
@click.option("--retrying", type=_SHARE, default=0.0, help="Share of the requests that succeed after a retry.")
@click.option("--ids", is_flag=True, help="Pass the id of every request with --ids.")
@click.option("--witness", is_flag=True, help="Pass a witness that lists every effect.")
@click.option("--json", "writes_json", is_flag=True, help="Also write the outcome of every request as JSON.")
@click.option("--against", type=click.Path(exists=True, file_okay=False, path_type=Path), help="Another checkout.")
@click.option("--rounds", type=click.IntRange(1), default=1, show_default=True, help="The median is reported.")
def main(
    *, tasks: int, workload: str, hosts: int, failing: float, retrying: float, ids: bool, witness: bool,
    writes_json: bool, against: Path | None, rounds: int,
) -> None:  # fmt: skip
    """Write the journals, measure, and print a table."""
    application = Application(workload, hosts=hosts, failing=failing, retrying=retrying)
    checkouts = [ROOT, *([against.resolve()] if against else [])]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        application.write(folder, tasks)
        size = sum(path.stat().st_size for path in (folder / "journals").iterdir())
        arguments: list[str | Path] = [folder / "journals"]
        arguments += ["--ids", folder / "accepted.txt"] if ids else []
        arguments += ["--witness", shlex.join(["cat", str(folder / "effects.txt")])] if witness else []
        arguments += ["--out", folder / "account.json"] if writes_json else []
        costs = list(
            zip(*([measure(checkout, arguments) for checkout in checkouts] for _ in range(rounds)), strict=True)
        )
    requests = application.requests
    failed = application.failed
    expected = (requests, requests - failed, *([failed] if failed else []))
    click.echo(f"{application.tasks:,} tasks, {requests:,} requests, {size / 1e6:,.0f} MB of journals\n")
    click.echo("| checkout | CPU | per task | peak memory |\n| --- | ---: | ---: | ---: |")
    medians = [median(cost.seconds for cost in checkout_costs) for checkout_costs in costs]
    for checkout, checkout_costs, seconds in zip(checkouts, costs, medians, strict=True):
        if wrong := next((cost.totals for cost in checkout_costs if cost.totals != expected), None):
            raise click.ClickException(f"{checkout} counted {wrong} instead of {expected}")
        memory = max(cost.megabytes for cost in checkout_costs)
        click.echo(f"| {checkout} | {seconds:.1f} s | {seconds / application.tasks * 1e6:.1f} µs | {memory:,.0f} MB |")
    if against:
        click.echo(f"\nCPU time ratio: {medians[0] / medians[1]:.2f}")


if __name__ == "__main__":
    main()
