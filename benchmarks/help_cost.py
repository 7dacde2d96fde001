"""`python -m benchmarks.help_cost`: the CPU time of each command's help and usage error, beside `locust --help`."""

import os
import subprocess
import sys
from collections.abc import Iterator
from statistics import median

import click

from benchmarks.starts import cpu
from comun.installation import ROOT
from experimento.__main__ import COMMANDS
from experimento.__main__ import main as suite


def list_commands() -> Iterator[list[str]]:
    yield ["test_monitor.py"]
    yield ["-m", "experimento"]
    for name in COMMANDS:
        yield ["-m", "experimento", name]
        for subcommand in getattr(suite.get_command(click.Context(suite), name), "commands", ()):
            yield ["-m", "experimento", name, subcommand]


def measure(*words: str) -> float:
    """Return the CPU seconds of `python WORDS`."""
    before = cpu()
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    subprocess.run([sys.executable, *words], cwd=ROOT, env=environment, check=False, capture_output=True)
    return cpu() - before


@click.command()
@click.option("--rounds", default=5, type=click.IntRange(1))
def main(rounds: int) -> None:
    """Run each command in turn with Locust, and print its median share of Locust's time."""
    click.echo(f"{'':<34}--help  usage error")
    for words in list_commands():
        measure(*words, "--unknown")  # compiles the bytecode
        help_ratios, error_ratios = [], []
        for _round in range(rounds):
            locust = measure("-m", "locust", "--help")
            help_ratios.append(measure(*words, "--help") / locust)
            error_ratios.append(measure(*words, "--unknown") / locust)
        click.echo(f"{' '.join(words):<34}{median(help_ratios):6.2f}{median(error_ratios):13.2f}")


if __name__ == "__main__":
    main()
