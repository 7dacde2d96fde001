"""A primary, two replicas and three sentinels of the tests' own, on loopback."""

import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

import redis

from comun.errors import SuiteError
from experimento.supervision.broker import find_binary
from tests.support.waiting import free_port, missing, wait_until

NAME, PASSWORD = "main", "a/b"


class Watched:
    """The servers and sentinels, identified by port."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._binary = str(find_binary())
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._servers = [free_port() for _ in range(3)]
        self._sentinels = [free_port() for _ in range(3)]
        hosts = ",".join(f"127.0.0.1:{port}" for port in self._sentinels)
        self.url = f"sentinel://:{quote(PASSWORD, safe='')}@{hosts}/1?primary={NAME}"

    def start(self) -> None:
        """Start all, and wait until the sentinels know each other and both replicas."""
        first, *others = self._servers
        self._serve(first)
        for port in others:
            self._serve(port, "--replicaof", "127.0.0.1", str(first))
        # A sentinel asks for the replicas when it starts, and then only every ten seconds.
        wait_until(lambda: self._are_replicas_online(first), timeout=40)
        for port in self._sentinels:
            configuration = self._directory / f"{port}.conf"
            configuration.write_text(
                f"port {port}\nbind 127.0.0.1\ndir {self._directory}\nsentinel monitor {NAME} 127.0.0.1 {first} 2\n"
                f"sentinel auth-pass {NAME} {PASSWORD}\nsentinel down-after-milliseconds {NAME} 1000\n"
                f"sentinel failover-timeout {NAME} 5000\n"
            )
            self._run(port, str(configuration), "--sentinel")
        wait_until(self._is_whole, timeout=40)

    def replace_primary(self, *, cut_off: float = 0) -> None:
        """Kill the primary, wait for the failover and restart it as a replica.

        Writes from its last `cut_off` seconds are not replicated.
        """
        port = self._primary()
        if cut_off:
            with self.replication_cut():
                time.sleep(cut_off)  # the window of lost writes
                self._end(port)
        else:
            self._end(port)
        wait_until(lambda: self._primary() != port, timeout=40)
        self._serve(port)

    @contextmanager
    def replicas_frozen(self) -> Iterator[None]:
        """Suspend the replicas for the duration of the block."""
        frozen = [self._processes[port] for port in self._servers if port != self._primary()]
        for process in frozen:
            process.send_signal(signal.SIGSTOP)
        yield
        for process in frozen:
            process.send_signal(signal.SIGCONT)

    @contextmanager
    def replication_cut(self) -> Iterator[None]:
        """Block replication, from any primary, for the duration of the block."""
        replicas = [port for port in self._servers if port != self._primary()]
        self._tell(replicas, "CONFIG", "SET", "masterauth", "wrong")
        self._tell([self._primary()], "CLIENT", "KILL", "TYPE", "replica")
        yield
        self._tell(replicas, "CONFIG", "SET", "masterauth", PASSWORD)

    def end(self) -> None:
        """Kill all."""
        for port in list(self._processes):
            self._end(port)

    def _serve(self, port: int, *more: str) -> None:
        folder = self._directory / str(port)
        folder.mkdir(exist_ok=True)
        secret = ("--requirepass", PASSWORD, "--masterauth", PASSWORD)
        kept = (
            "--dir",
            str(folder),
            "--save",
            "",
            "--appendonly",
            "yes",
            "--appendfsync",
            "no",
            "--repl-diskless-sync-delay",
            "0",
        )
        self._run(port, "--port", str(port), "--bind", "127.0.0.1", *secret, *kept, *more)

    def _run(self, port: int, *options: str) -> None:
        self._processes[port] = subprocess.Popen([self._binary, *options], stdout=subprocess.DEVNULL)

    def _end(self, port: int) -> None:
        process = self._processes.pop(port)
        process.kill()
        process.wait()

    def _tell(self, ports: Sequence[int], *words: str) -> None:
        for port in ports:
            with redis.Redis(port=port, password=PASSWORD, socket_timeout=5) as client:
                client.execute_command(*words)

    def _primary(self) -> int:
        with redis.Redis(port=self._sentinels[0], socket_timeout=5) as client:
            return int(client.execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", NAME)[1])

    def _state(self, port: int) -> dict[str, int]:
        with redis.Redis(port=port, socket_timeout=5) as client:
            return dict(client.sentinel_master(NAME))

    def _is_whole(self) -> bool:
        with suppress(redis.RedisError):
            states = map(self._state, self._sentinels)
            are_all_known = all(state["num-slaves"] == state["num-other-sentinels"] == 2 for state in states)
            return are_all_known and self._are_replicas_online(self._primary())
        return False

    def _are_replicas_online(self, primary: int) -> bool:
        with suppress(redis.RedisError), redis.Redis(port=primary, password=PASSWORD, socket_timeout=5) as client:
            found = client.info("replication")
            replicas = [found.get(f"slave{place}", {}).get("state") for place in range(2)]
            return found["role"] == "master" and replicas == ["online"] * 2
        return False


@contextmanager
def watched(directory: Path) -> Iterator[Watched]:
    """Run them; skip where there is no server, and fail there in CI."""
    try:
        servers = Watched(directory)
    except SuiteError as exc:
        missing(str(exc))
    directory.mkdir(exist_ok=True)
    with ExitStack() as stack:
        stack.callback(servers.end)
        servers.start()
        yield servers
