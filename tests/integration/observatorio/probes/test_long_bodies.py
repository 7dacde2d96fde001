"""A body that is cut or stalls is down, as curl says. One that is still arriving is up, and partly read."""

import gzip
import random
import socket
import socketserver
import struct
import subprocess
import time
import tracemalloc
from contextlib import contextmanager, suppress
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from comun.causes import Code, Obstacle
from comun.checks import Reading
from comun.http.body import BODY_LIMIT, BodyProgress
from comun.http.client import fetch
from comun.http.errors import HttpError
from comun.messages import Status
from experimento.cli import check
from experimento.runs.records import RequestOutcome
from experimento.system.reading import read_system
from experimento.workload.client import send_one_request
from observatorio.panel.target_rows import Entry, build_row
from observatorio.probes.once import check_once
from observatorio.watch import target_table
from observatorio.watch.targets.codec import decode_state, encode_state
from observatorio.watch.targets.state import TargetState
from tests.integration.observatorio.probes.test_ordinary_sites import CHUNKED, EVENTS, HTML, head, listening, streaming
from tests.support.evidence import write_experiment

pytestmark = pytest.mark.extended


@pytest.fixture
def check_url(tmp_path):
    def run(url, **keys):
        target = target_table.build({"name": "shop", "url": url, **keys}, {}.get, 20.0)
        return check_once([target], tmp_path)["shop"]

    return run


@contextmanager
def sending(raw, ending):
    """Send `raw` to every client, and then close, stall or reset. Yield the URL."""

    class Sender(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), self.request as connection:
                connection.recv(65_536)
                connection.sendall(raw)
                if ending == "stall":
                    connection.recv(1)
                elif ending == "reset":
                    time.sleep(0.2)  # a reset drops what has not been sent yet
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    with listening(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Sender)) as port:
        yield f"http://127.0.0.1:{port}/"


def draw_response(rng, framing, *, is_compressed):
    body = b"ready " + rng.randbytes(rng.choice([100_000, 400_000, 1_500_000])).hex().encode()
    headers = rng.choice([[], [HTML], ["Content-Type: text/plain"], ["Content-Type: application/json"]])
    if is_compressed:
        body = gzip.compress(body, 1)
        headers.append("Content-Encoding: gzip")
    if framing == "length":
        headers.append(f"Content-Length: {len(body)}")
    elif framing == "chunks":
        headers.append(CHUNKED)
        size = rng.choice([1_000, 50_000])
        chunks = [body[start : start + size] for start in range(0, len(body), size)]
        body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])
    return head(*headers) + body


def is_fetched(url, timeout):
    """Return whether a URL witness or observer gets a response."""
    with suppress(HttpError, TimeoutError):
        return fetch(url, timeout=timeout).status == 200
    return False


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
@pytest.mark.parametrize("is_compressed", [False, True])
@pytest.mark.parametrize("ending", ["whole", "cut", "stall", "reset"])
@pytest.mark.parametrize("framing", ["length", "chunks", "close"])
def test_a_long_body_is_judged_as_curl_does(framing, ending, is_compressed, seed, *, check_url, tmp_path):
    rng = random.Random(f"{framing} {ending} {is_compressed} {seed}")
    raw = draw_response(rng, framing, is_compressed=is_compressed)
    if ending != "whole":
        raw = raw[: rng.randrange(70_000, 100_000 if ending == "stall" else len(raw) - 100)]
    timeout = 0.5 if ending == "stall" else 20
    with sending(raw, ending) as url:
        curl = subprocess.run(
            ["curl", "-sf", "--compressed", "-m", str(timeout), url], capture_output=True, check=False
        )
        is_cut_gzip = is_compressed and ending != "whole"  # curl overlooks it in a body without framing
        is_up = curl.returncode == 0 and not is_cut_gzip
        for conditions in ({}, {"body_contains": "ready"}):
            outcome = check_url(url, timeout=f"{timeout}s", **conditions)
            assert (outcome.is_up, outcome.obstacle) == (is_up, None)
        assert is_fetched(url, timeout) == is_up
        system = read_system(write_experiment(tmp_path, f"[put]\nurl = '{url}'"), {}.get)
        record, _body = send_one_request(system, timeout)
        assert (record.outcome is RequestOutcome.ACCEPTED) == is_up


@pytest.mark.parametrize("conditions", [{}, {"body_contains": "ready"}])
@pytest.mark.parametrize(
    ("first", "repeated"),
    [
        pytest.param(head(HTML, "Content-Length: 200000"), b"ready", id="a slow page"),
        pytest.param(head(HTML, CHUNKED), b"5\r\nready\r\n", id="slow chunks"),
        pytest.param(head("Content-Length: 900000000"), b"ready" * 50_000, id="beyond the limit"),
        pytest.param(EVENTS + b"data: ready\n\n", b"", id="a quiet stream"),
        pytest.param(head("Content-Type: text/plain") + b"ready\n", b"", id="a quiet log"),
    ],
)
def test_a_body_that_is_still_arriving_is_up_and_partly_read(first, repeated, conditions, check_url):
    with streaming(first, repeated) as url:
        outcome = check_url(url, timeout="1s", **conditions)
    assert (outcome.is_up, outcome.obstacle) == (True, Obstacle.PARTLY_READ)


def test_the_discarded_part_of_a_body_does_not_count_against_max_latency(check_url):
    with streaming(head(HTML, "Content-Length: 2000000") + bytes(100_000), b"slow") as url:
        assert check_url(url, timeout="3s", max_latency="2s").is_up


def test_a_slow_page_that_has_not_met_its_condition_times_out(check_url):
    with streaming(head(HTML, "Content-Length: 200000"), b"wait") as url:
        assert check_url(url, timeout="300ms", body_contains="ready").cause.code is Code.TIMEOUT


@pytest.mark.parametrize(
    ("times", "is_arriving"),
    [([], False), ([0, 0.01], False), ([9.5], False), (range(7), False), (range(10), True), ([0, 4, 8], True)],
)
def test_a_stall_is_a_pause_that_is_unusual_for_the_body(times, is_arriving):
    progress = BodyProgress()
    for now in times:
        progress.record(1_000, now)
    assert progress.is_arriving(10) == is_arriving


def test_a_body_that_no_condition_needs_is_not_kept(check_url):
    with sending(head(f"Content-Length: {BODY_LIMIT}") + bytes(BODY_LIMIT), "whole") as url:
        check_url(url)  # imports the probe
        tracemalloc.start()
        try:
            outcome = check_url(url)
            _size, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert (outcome.is_up, outcome.obstacle) == (True, None)
    assert peak < BODY_LIMIT / 2


def test_check_says_that_a_stream_was_partly_read(tmp_path):
    file = tmp_path / "targets.toml"
    with streaming(EVENTS) as url:
        file.write_text(f"[[target]]\nname = 'events'\nurl = '{url}'")
        assert "leída en parte" in CliRunner().invoke(check.command, [str(file)]).output


@pytest.mark.parametrize("media_type", ["video/mp4", "application/zip"])
@pytest.mark.parametrize("ending", [b"", b"0\r\n\r\n"], ids=["cut", "whole"])
def test_the_advice_of_check_has_the_whole_body_read(media_type, ending, tmp_path):
    file = tmp_path / "targets.toml"
    chunk = b"%x\r\n%s\r\n" % (2 * BODY_LIMIT, bytes(2 * BODY_LIMIT))
    with sending(head(CHUNKED, f"Content-Type: {media_type}") + chunk + ending, "close") as url:
        file.write_text(f"[[target]]\nname = 'video'\nurl = '{url}'\ntimeout = '20s'\n")
        advice = CliRunner().invoke(check.command, [str(file)]).output.partition("añada al destino: ")[2]
        file.write_text(file.read_text() + advice.splitlines()[0])
        output = CliRunner().invoke(check.command, [str(file)]).output
    assert output.startswith("✓" if ending else "✕")
    assert "leída en parte" not in output


def test_an_endless_stream_is_down_if_it_must_be_read_whole(check_url):
    with streaming(EVENTS) as url:
        assert check_url(url, read_whole=True, timeout="0.3s").is_up is False


def test_the_mark_travels_and_is_read_from_a_message_with_placeholders():
    reading = Reading(900, obstacle=Obstacle.PARTLY_READ.value)
    assert Reading.decode([900, 0, 900, 10]) == reading
    assert Reading.decode(reading.encode()) == reading


def test_the_mark_is_stored_and_reaches_the_api():
    state = TargetState(Status.AVAILABLE, latency=900, queue_obstacle=Obstacle.PARTLY_READ.value)
    row = build_row(Entry(Mock(), decode_state(encode_state(state))), Mock(), 0)
    assert row["partly_read"]
    assert "queue" not in row


@pytest.mark.parametrize("framing", [[], [CHUNKED]])
@pytest.mark.parametrize("media_type", [[], ["Content-Type: text/plain"], ["Content-Type: application/json"]])
def test_headers_without_a_byte_of_the_body_time_out(framing, media_type, check_url):
    with sending(head(*framing, *media_type), "stall") as url:
        assert check_url(url, timeout="300ms").cause.code is Code.TIMEOUT
