"""When the proof takes a restarted web server for ready."""

import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

from celery_proof.processes import services


def test_a_port_that_takes_connections_is_serving_only_once_it_answers():
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        put = SimpleNamespace(url=f"http://127.0.0.1:{server.server_port}/orders")
        system = SimpleNamespace(tables=SimpleNamespace(put=put))
        socket.create_connection(server.server_address).close()
        assert not services.is_serving(system, timeout=0.1)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        assert services.is_serving(system)
        server.shutdown()
    assert not services.is_serving(system)
