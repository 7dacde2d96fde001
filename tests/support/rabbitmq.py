"""RabbitMQ on loopback: a private server, or a virtual host of one that the whole run shares. No daemon stays."""

import json
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support import shared
from tests.support.waiting import free_port, missing, wait_until

SERVER = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")  # the /usr/sbin wrapper would switch user
VIRTUAL_HOSTS = 24  # of each shared server. Adding one later would start Erlang twice


class RabbitMQ:
    """The server, which the test may kill and start again."""

    def __init__(self, directory: Path, names: int, arguments: str = "") -> None:
        """`names` is the port of epmd, Erlang's port mapper. `arguments` are Erlang's."""
        self._port = free_port()
        self.url = f"amqp://guest:guest@127.0.0.1:{self._port}//"
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),  # Erlang's cookie
            "ERL_EPMD_PORT": str(names),
            "RABBITMQ_NODENAME": "suite@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self._port),
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"-kernel inet_dist_use_interface {{127,0,0,1}} {arguments}",
            "RABBITMQ_CONFIG_FILE": str(directory / "none"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "none-either"),
            "RABBITMQ_MNESIA_BASE": str(directory),
            "RABBITMQ_LOG_BASE": str(directory),
        }

    def start(self) -> None:
        self._process = subprocess.Popen(
            [SERVER], env=self.environment, stdout=subprocess.DEVNULL, start_new_session=True
        )
        wait_until(self.answers, timeout=60)

    def answers(self) -> bool:
        """Return whether the server answers an AMQP handshake; its port opens earlier than that."""
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port), timeout=5) as client:
            client.sendall(b"AMQP\0\0\x09\x01")
            return bool(client.recv(1))
        return False

    def have_memory(self, share: float) -> None:
        """Set the memory high watermark; a value near zero triggers the memory alarm."""
        self.control("set_vm_memory_high_watermark", str(share))

    def configure(self, text: str) -> None:
        """Write a `name = number` line as the configuration file, and apply it without a restart."""
        path = Path(f"{self.environment['RABBITMQ_CONFIG_FILE']}.conf")
        if not path.exists() or path.read_text() != f"{text}\n":
            path.write_text(f"{text}\n")
            self.control("eval", f"application:set_env(rabbit, {text.replace(' =', ',')}).")

    def control(self, *words: str) -> None:
        argv = [str(SERVER.with_name("rabbitmqctl")), "-n", self.environment["RABBITMQ_NODENAME"], *words]
        subprocess.run(argv, env=self.environment, check=True, capture_output=True)

    def freeze(self) -> None:
        os.killpg(self._process.pid, signal.SIGSTOP)

    def end(self) -> None:
        self._process.terminate()
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(30)
        self.kill()

    def kill(self) -> None:
        """Kill it with all that it started."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()


@contextmanager
def rabbitmq(directory: Path, arguments: str = "") -> Iterator[RabbitMQ]:
    """Run the server; skip where it is not installed, and fail there in CI."""
    if not SERVER.exists():
        missing("RabbitMQ is not installed (apt-get install rabbitmq-server)")
    directory.mkdir(exist_ok=True)
    # Start epmd as our child; otherwise the server starts one as a daemon that outlives the test.
    names = free_port()
    with subprocess.Popen(["epmd", "-port", str(names), "-address", "127.0.0.1"]) as epmd:
        server = RabbitMQ(directory, names, arguments)
        try:
            server.start()  # if it fails, leaving the block would wait for epmd without end
            yield server
        finally:
            server.end()
            epmd.terminate()


@contextmanager
def virtual_host() -> Iterator[str]:
    """Yield the URL of an unused virtual host. A test that stops or configures its server needs `rabbitmq`."""
    with shared.lock_folder("rabbitmq-users", is_exclusive=False):
        with shared.lock_folder("rabbitmq") as folder:
            file = folder / "unused-urls"
            file.touch()
            url, *others = file.read_text().split() or shared.SESSION.enter_context(_share_server(file))
            file.write_text(" ".join(others))
        yield url


@contextmanager
def _share_server(unused_urls: Path) -> Iterator[list[str]]:
    """Yield the URLs of a new server's virtual hosts. Stop it only when no worker is using one."""
    names = [f"test{number}" for number in range(VIRTUAL_HOSTS)]
    rights = {"user": "guest", "configure": ".*", "write": ".*", "read": ".*"}
    definitions = {
        "users": [{"name": "guest", "password": "guest", "tags": ""}],
        "vhosts": [{"name": name} for name in names],
        "permissions": [rights | {"vhost": name} for name in names],
    }
    directory = Path(tempfile.mkdtemp(dir=unused_urls.parent))
    (directory / "definitions.json").write_text(json.dumps(definitions))
    (directory / "none.conf").write_text(f"load_definitions = {directory}/definitions.json\n")
    with rabbitmq(directory) as server:
        yield [server.url.removesuffix("/") + name for name in names]
        with shared.lock_folder("rabbitmq-users"):
            unused_urls.write_text("")
