"""A load reads a download to its end, as curl and the server's count of bytes confirm."""

import gzip
import os
import random
import socket
import socketserver
import struct
import subprocess
import tracemalloc
from contextlib import contextmanager, suppress
from itertools import chain, repeat
from queue import SimpleQueue

import pytest

from comun.http.body import BODY_LIMIT
from experimento.runs.records import RequestOutcome
from experimento.workload.load import ClosedModel, OpenModel
from tests.integration.comun.test_http_client import OWN_ID, load
from tests.integration.observatorio.probes.test_ordinary_sites import CHUNKED, head, listening, redirect

pytestmark = pytest.mark.extended
MEGABYTE = bytes(1_000_000)
CLOSE = "Connection: close"


@pytest.fixture(autouse=True)
def _folder(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)


@contextmanager
def serving(parts, ending="close"):
    """Yield a URL that redirects to a response, and a queue of the bytes that each client was sent."""
    sizes = SimpleQueue()

    class Sender(socketserver.BaseRequestHandler):
        def handle(self):
            if b"/file" not in self.request.recv(65_536):
                self.request.sendall(redirect("/file", CLOSE, status=301))
                return
            size = 0
            with suppress(OSError), self.request as connection:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 262_144)  # so that what is sent arrives
                for part in parts:
                    connection.sendall(part)
                    size += len(part)
                if ending == "stall":
                    connection.recv(1)
                elif ending == "reset":
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            sizes.put(size)

    with listening(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Sender)) as port:
        yield f"http://127.0.0.1:{port}/", sizes


def draw_download(rng, framing, coding):
    body = rng.randbytes(rng.randrange(120_000, 160_000)) * 100
    if coding == "gzip":
        body = gzip.compress(body, 0)
    media_type = rng.choice(["application/zip", "text/csv", "application/x-ndjson"])
    headers = [CLOSE, f"Content-Type: {media_type}", f"Content-Encoding: {coding}"]
    size = rng.randrange(10_000, 200_000)
    parts = [body[start : start + size] for start in range(0, len(body), size)]
    if framing == "length":
        headers.append(f"Content-Length: {len(body)}")
    elif framing == "chunks":
        headers.append(CHUNKED)
        parts = [b"%x\r\n%s\r\n" % (len(part), part) for part in [*parts, b""]]
    return [head(*headers), *parts]


def make_video(megabytes, status=200):
    length = f"Content-Length: {megabytes * len(MEGABYTE)}"
    return [head(CLOSE, "Content-Type: video/mp4", length, status=f"HTTP/1.1 {status} X"), *[MEGABYTE] * megabytes]


@pytest.mark.parametrize("coding", ["identity", "gzip"])
@pytest.mark.parametrize("ending", ["whole", "cut", "reset", "stall"])
@pytest.mark.parametrize("framing", ["length", "chunks", "close"])
def test_a_download_is_served_only_if_curl_finishes_it(framing, ending, coding):
    rng = random.Random(f"{framing} {ending} {coding}")
    parts = draw_download(rng, framing, coding)
    if ending != "whole":
        del parts[-rng.randint(1, 5) :]
    timeout = 0.3 if ending == "stall" else 60
    with serving(parts, ending) as (url, sizes):
        (record,) = load(url, OWN_ID, timeout=timeout)
        if ending != "stall":
            assert sizes.get(timeout=60) == sum(map(len, parts))
            assert not record.client_limit
        curl = subprocess.run(["curl", "-sfL", "-m", str(timeout), "-o", os.devnull, url], check=False)
    assert (record.outcome is RequestOutcome.ACCEPTED) == (curl.returncode == 0)


@pytest.mark.parametrize(
    ("status", "condition", "outcome"),
    [
        (200, "", RequestOutcome.ACCEPTED),
        (503, "", RequestOutcome.REFUSED),
        (200, 'text = "done"', RequestOutcome.UNKNOWN),  # it may be in the discarded part
        (200, 'where = {"/ok" = true}', RequestOutcome.UNKNOWN),
    ],
)
@pytest.mark.parametrize("model", [ClosedModel(1, 2, 0), OpenModel(20, 0.1)])
def test_every_download_of_a_load_is_finished(model, status, condition, outcome):
    parts = make_video(20, status)
    with serving(parts) as (url, sizes):
        records = load(url, f"{OWN_ID}\n[request]\n{condition}", model, timeout=60)
        assert {sizes.get(timeout=60) for _record in records} == {sum(map(len, parts))}
    assert {record.outcome for record in records} == {outcome}


@pytest.mark.parametrize("header", ["Content-Type: text/event-stream", "Content-Type: audio/mpeg", "icy-name: Radio"])
def test_a_live_stream_is_left_at_the_limit(header):
    with serving(chain([head(header)], repeat(MEGABYTE))) as (url, _sizes):
        assert load(url, OWN_ID)[0].outcome is RequestOutcome.ACCEPTED


def test_a_video_to_save_is_read_to_its_end_even_without_a_length():
    parts = [head(CLOSE, "Content-Type: video/mp4", "Content-Disposition: attachment"), *[MEGABYTE] * 20]
    with serving(parts) as (url, sizes):
        load(url, OWN_ID, timeout=60)
        assert sizes.get(timeout=60) == sum(map(len, parts))


def test_memory_does_not_grow_with_the_download():
    with serving(make_video(200)) as (url, sizes):
        tracemalloc.start()
        try:
            load(url, OWN_ID, timeout=120)
            _current, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert sizes.get(timeout=60) > 200 * len(MEGABYTE)
    assert peak < 10 * BODY_LIMIT
