"""The monitor's availability test: many threads call `GET /status`, and it counts the requests that succeed.

Start the suite, and then run `python test_monitor.py`. Add `--help` to see the options.
"""

threads_count = 100  # clients at the same time
thread_requests = 10  # requests of each client, about one second apart
EXPECTED = 99  # per cent of the requests that must succeed

import sys

from experimento import environment

environment.enter()  # if venv/ is not activated, this starts the script again with its Python

from experimento.__main__ import run as run_command
from experimento.cli.availability_test import AvailabilityTest, make_command
from experimento.exits import Exit
from experimento.runs.records import Record, RequestOutcome


def run_test(test: AvailabilityTest) -> Exit:
    """Load the monitor, print the summary, and return the exit code."""
    # The load: all the clients start at once, and each calls http://127.0.0.1:5000/status again and again.
    # Each request leaves one record, with its HTTP status and its duration.
    records = test.send_requests(EXPECTED, format_request_line)
    if records:
        print("\n".join(closing_lines(test.threads, test.requests, records, test.limit, is_refuted=test.is_refuted)))
    # A good percentage can be luck. The verdict also asks whether there were enough requests, and none was lost.
    return test.print_verdict()


def format_request_line(number: int, http_status: int | str, seconds: float) -> str:
    return f"Petición {number}: {http_status}, {seconds:.3f}"


def closing_lines(
    threads: int, requests: int, made: list[Record], limit: float | None = None, *, is_refuted: bool = False
) -> list[str]:
    """Return the seven lines of the summary. A request succeeds if the monitor accepts it, whatever the answer is."""
    limit = limit or EXPECTED
    successes = sum(record.outcome is RequestOutcome.ACCEPTED for record in made)
    percentage = 100 * successes / len(made)
    shown = round(percentage, 2)
    if any(percentage < bound <= shown for bound in (limit, 100)):  # 98.996 must not look like 99.0
        shown = round(shown - 0.01, 2)
    # Accepting a check is not enough: the test is refuted if the verdict is "No cumple", or if checks were lost.
    is_met = percentage >= limit and not is_refuted
    return [
        f"El número de hilos fue: {threads}",
        f"El número de peticiones por hilo fue de: {requests}",
        f"Número de peticiones totales: {len(made)}",
        f"Número de peticiones con éxito: {successes}",
        f"Número de peticiones fallidas: {len(made) - successes}",
        f"Porcentaje de disponibilidad: {shown}%",
        f"El sistema {'cumple' if is_met else 'no cumple'} con la disponibilidad esperada",
    ]


command = make_command(run_test, threads_count, thread_requests)  # adds options such as `--threads 300`

if __name__ == "__main__":
    sys.exit(run_command(command))
