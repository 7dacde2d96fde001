"""Make the same code fail twice, by a real cut and by the agent, so that a test can compare the two."""

import re
import select
import socket
import socketserver
import textwrap
import threading
import uuid
from contextlib import contextmanager, suppress
from typing import NamedTuple

from tests.support.packaging import install_lock

# `attempt(function)` returns a call's result, or its exception and the chain of causes.
ATTEMPT = """
import re
def attempt(function):
    try:
        return repr(function())
    except Exception as exc:
        error, chain = exc, []
    while error:
        message = re.sub("0x[0-9a-f]+", "", str(error)).partition("\\n")[0]
        chain.append(f"{type(error).__module__}.{type(error).__name__}: {message}")
        error = error.__cause__ or error.__context__
    return chain
"""


class _Relay(socketserver.BaseRequestHandler):
    def handle(self):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.target)) as upstream:
            peers = {self.request: upstream, upstream: self.request}
            poller = select.poll()
            for peer in peers:
                peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                poller.register(peer, select.POLLIN)
            while True:
                source = upstream if poller.poll()[0][0] == upstream.fileno() else self.request
                chunk = source.recv(65_536)
                if not chunk:
                    return
                if source is self.request and (fault := self.server.take_fault(chunk)):
                    self._cut(upstream, chunk, fault)
                    return
                peers[source].sendall(chunk)

    def _cut(self, upstream, request, fault):
        if fault != "refused":
            upstream.sendall(request)
            upstream.recv(65_536)
        if fault == "silence":
            self.request.recv(1)  # until the client gives up
        for peer in (upstream, self.request):  # closing with unread data would send a reset instead
            peer.shutdown(socket.SHUT_WR)
            while peer.recv(65_536):
                pass


class CuttingProxy(socketserver.ThreadingTCPServer):
    """Cuts a connection before or after a given request. `experimento.faults.inject.proxy` can only count bytes."""

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), _Relay)
        self.target = target
        self.port = self.server_address[1]
        self.arm(b"", None)

    def arm(self, trigger, fault, *, is_permanent=False):
        self._trigger, self._fault, self._is_permanent = trigger, fault, is_permanent

    def take_fault(self, request):
        fault = self._fault if re.search(self._trigger, request) else None
        if fault and not self._is_permanent:
            self._fault = None
        return fault


@contextmanager
def cutting_proxy(target):
    with CuttingProxy(target) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()


def install_packages(bench, lock):
    """Give the bench's later processes the packages of a lock, in place of the environment's."""
    folder = install_lock(lock, bench.folder / "site-packages")
    bench.variables["PYTHONPATH"] += f":{folder}"


class Outcome(NamedTuple):
    result: object  # what the body returned
    stored: object  # what the server held afterwards
    effects: list
    log: list  # the kinds of the fault's events


class Case:
    """A task's body, which runs once without a fault. `drain()` returns what the server holds, and empties it."""

    def __init__(self, bench, body, setup, drain):
        self._bench, self._drain = bench, drain
        self._module = bench.write(body, ATTEMPT + textwrap.dedent(setup))
        drain()
        task = uuid.uuid4().hex
        self.clean = self.run(task)
        starts = [record.effects[0] for record in bench.read() if record.task == task and not record.has_ended]
        self._site = next(effect.site for effect in starts if effect.kind.is_seen)

    def run(self, task=None):
        result, effects = self._bench.finish(self._bench.send(self._module, task_id=task))
        return Outcome(result, self._drain(), effects, [event.kind for event in self._bench.read_fault_log()])

    def inject(self, fault, *, is_permanent=False):
        """Run it with a fault at its first operation."""
        task = uuid.uuid4().hex
        self._bench.request_fault(task, self._site, fault, is_permanent=is_permanent)
        return self.run(task)

    def inject_like_proxy(self, proxy, trigger, fault, *, is_permanent=False):
        """Inject a fault, and check that the application and the server see what they see after a real cut."""
        proxy.arm(trigger, fault, is_permanent=is_permanent)
        try:
            real = self.run()
        finally:
            proxy.arm(b"", None)
        injected = self.inject(fault, is_permanent=is_permanent)
        assert injected.log[0] == "injected", injected.log
        assert injected.result == real.result, f"\n{injected.result}\n{real.result}"
        assert injected.stored == real.stored, (injected.stored, real.stored)
        return injected
