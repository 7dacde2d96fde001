"""`python -m benchmarks.check_cost`: the time of `check` for one queue, beside that of `celery inspect ping`."""

import statistics
import subprocess
import sys
import time
from contextlib import closing

import click
import redis

from benchmarks.stand import Stand

_APPLICATION = 'from celery import Celery\napp = Celery("shop")\n'


@click.command()
@click.option("--rounds", default=9, type=click.IntRange(1))
def main(rounds: int) -> None:
    """Run both commands in turn against one idle worker, and print their median times."""
    with Stand("check") as stand:
        url = stand.broker()
        file = stand.directory / "targets.toml"
        (stand.directory / "shop.py").write_text(_APPLICATION)
        file.write_text(f'[[target]]\nname = "shop"\nbroker = "{url}"\n')
        stand.python("worker", "celery", "-A", "shop", "worker", "-c", "1", env={"CELERY_BROKER_URL": url})
        with closing(redis.Redis.from_url(url)) as client:
            stand.wait_for(
                lambda: any(connection["cmd"] == "brpop" for connection in client.client_list()),
                "el trabajador",
                limit=60,
            )
        time.sleep(2)  # the worker waits that long for its neighbours
        variables = stand.environment({"CELERY_BROKER_URL": url, "PYTHONDONTWRITEBYTECODE": ""})
        commands = {"check": ["experimento", "check", str(file)], "ping": ["celery", "-A", "shop", "inspect", "ping"]}
        seconds: dict[str, list[float]] = {name: [] for name in commands}
        for _round in range(rounds + 1):  # the first compiles the bytecode
            for name, words in commands.items():
                argv = [sys.executable, "-m", *words]
                started = time.monotonic()
                subprocess.run(argv, cwd=stand.directory, env=variables, check=True, capture_output=True)
                seconds[name].append(time.monotonic() - started)
    check, ping = (statistics.median(times[1:]) for times in seconds.values())
    click.echo(f"check {check:.2f} s, celery inspect ping {ping:.2f} s, ratio {check / ping:.2f}")


if __name__ == "__main__":
    main()
