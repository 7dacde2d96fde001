"""The suite behind a load balancer, as in examples/cells, to measure the balancer's overhead."""

import shutil

from benchmarks.contestants import Running, suite
from benchmarks.stand import BenchmarkFailed, Stand, free_port
from comun.installation import ROOT


def start(stand: Stand) -> Running:
    """Start the suite behind HAProxy, using the example's configuration."""
    if shutil.which("haproxy") is None:
        raise BenchmarkFailed("HAProxy no está instalado (apt-get install haproxy).")
    running = suite.start(stand)
    port = str(free_port())
    ports = {"PORT": port, "CELL_1": str(running.port), "CELL_2": str(running.port)}
    stand.spawn("haproxy", "haproxy", "-f", str(ROOT / "examples" / "cells" / "haproxy.cfg"), env=ports)
    return Running(int(port), running.status_file, running.processes)
