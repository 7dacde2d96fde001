"""A plain Redis or Valkey with options of the test's choice."""

import subprocess
from contextlib import contextmanager

from experimento.supervision.broker import find_binary
from tests.support.waiting import free_port, is_listening, wait_until


@contextmanager
def redis_server(folder, *options, port=None):
    """Run a server without persistence on loopback, and yield its port."""
    port = port or free_port()
    argv = [find_binary(), *options, "--port", str(port), "--bind", "127.0.0.1", "--dir", folder]
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: is_listening(port), timeout=10)
            yield port
        finally:
            process.kill()
