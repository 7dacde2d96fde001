"""Certificates made with `openssl`, and a TLS-terminating proxy in front of a broker, like stunnel."""

import select
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.waiting import free_port, is_listening, missing, wait_until

_NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")


def certificate(directory: Path) -> tuple[Path, Path]:
    """Make a certificate for 127.0.0.1, signed by itself, and its key."""
    made, key = directory / "broker.crt", directory / "broker.key"
    argv = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=broker"]
    argv += ["-addext", "subjectAltName=IP:127.0.0.1", "-out", str(made), "-keyout", str(key)]
    _run_openssl(*argv)
    return made, key


class PlainAuthority:
    """What a plain `openssl req -x509` makes. It has no `keyUsage`, which Python's default context demands."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self.file = directory / "ca.pem"
        self._key = directory / "ca.key"
        _run_openssl(
            "req", "-x509", *_NEW_KEY, "-subj", f"/CN={directory.name}", "-out", self.file, "-keyout", self._key
        )

    def issue(self, name: str, host: str = "IP:127.0.0.1", days: int = 2) -> tuple[Path, Path]:
        """Return a certificate for `host` and its key. With 0 `days`, it expires at once."""
        made, key, request, extensions = (self.file.with_name(f"{name}.{end}") for end in ("crt", "key", "csr", "ext"))
        extensions.write_text(f"subjectAltName={host}\n")
        _run_openssl("req", "-new", *_NEW_KEY, "-subj", f"/CN={name}", "-out", request, "-keyout", key)
        signer = ("-CA", self.file, "-CAkey", self._key, "-CAcreateserial")
        _run_openssl("x509", "-req", "-in", request, *signer, "-days", str(days), "-extfile", extensions, "-out", made)
        return made, key


def _run_openssl(*arguments: str | Path) -> None:
    if shutil.which("openssl") is None:
        missing("openssl is not installed")
    subprocess.run(["openssl", *arguments], check=True, capture_output=True)


@contextmanager
def redis_with_tls(folder: Path, made: Path, key: Path, *options: str | Path) -> Iterator[int]:
    """Run Debian's Redis, which is built with TLS, and yield its only port. `options` may start with a file."""
    binary = shutil.which("redis-server") or shutil.which("redis-check-rdb") or missing("Redis is not installed")
    port = free_port()
    argv = ["redis-server", *options, "--port", "0", "--tls-port", str(port), "--bind", "127.0.0.1", "--dir", folder]
    argv += ["--tls-cert-file", made, "--tls-key-file", key]
    if "--tls-ca-cert-file" not in options:
        argv += ["--tls-auth-clients", "no"]
    with subprocess.Popen(argv, executable=binary, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: is_listening(port), timeout=20)
            yield port
        finally:
            process.kill()


@contextmanager
def ended_here(made: Path, key: Path, broker: Path | int) -> Iterator[int]:
    """Terminate TLS on a loopback port and forward to `broker` (a Unix socket or a port); yield the port."""
    family, address = (
        (socket.AF_INET, ("127.0.0.1", broker)) if isinstance(broker, int) else (socket.AF_UNIX, str(broker))
    )
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made, key)

    def serve() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=relay, args=listener.accept()[:1], daemon=True).start()

    def relay(client: socket.socket) -> None:
        """Relay data until either side closes."""
        with client, suppress(OSError), socket.socket(family) as behind:
            behind.connect(address)
            with context.wrap_socket(client, server_side=True) as end:
                other = {end: behind, behind: end}
                while True:
                    for source in [end] if end.pending() else select.select(list(other), (), ())[0]:
                        if not (data := source.recv(65_536)):
                            return
                        other[source].sendall(data)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)  # unblocks `accept`
