"""A pytest plugin: `--cpu-times=N` lists the N test files that took the most CPU time, child processes included."""

import ctypes
import os
import platform
import struct
import sys
from collections import Counter

import pytest

# From perf_event_open(2), which has no wrapper in libc.
PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
TYPE_SOFTWARE = 1
TASK_CLOCK = 1
ATTRIBUTES_SIZE = 64
INHERIT = 1 << 1
EXCLUDE_KERNEL = 1 << 5  # needed without root; this clock counts the kernel's time all the same
CLOSE_ON_EXEC = 1 << 3

COLLECTION = "(collection)"


class TreeClock:
    """The CPU time of this process and of every process that descends from it from now on.

    `os.times` counts only the children that have ended and were waited for. It misses shared servers, the children
    of a fork server, and the workers that a proof restarts and detaches. Linux's task clock counts them all.
    """

    def __init__(self):
        self._descriptor = _open_task_clock()
        self.is_complete = self._descriptor >= 0
        self._previous = self._read()

    def take_seconds(self):
        """Return the seconds since the previous call."""
        previous, self._previous = self._previous, self._read()
        return self._previous - previous

    def _read(self):
        if not self.is_complete:
            return sum(os.times()[:4])
        return int.from_bytes(os.read(self._descriptor, 8), sys.byteorder) / 1e9


def _open_task_clock():
    """Return the descriptor of the counter, or -1 if the system has none or does not allow it."""
    if sys.platform != "linux" or platform.machine() not in PERF_EVENT_OPEN:
        return -1
    attributes = struct.pack("IIQ24xQ16x", TYPE_SOFTWARE, ATTRIBUTES_SIZE, TASK_CLOCK, INHERIT | EXCLUDE_KERNEL)
    this_process, any_cpu, no_group = 0, -1, -1
    call = PERF_EVENT_OPEN[platform.machine()]
    return ctypes.CDLL(None).syscall(call, attributes, this_process, any_cpu, no_group, CLOSE_ON_EXEC)


class CpuTimes:
    """Each parallel worker adds its times to its reports, and the controller sums them."""

    def __init__(self, limit):
        self._limit = limit
        self._clock = TreeClock()
        self._collection_seconds = 0
        self._seconds_by_file = Counter()

    def pytest_collection_finish(self):
        self._collection_seconds = self._clock.take_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        if report.when == "teardown":
            file = item.nodeid.partition("::")[0]
            report.cpu_seconds = {file: self._clock.take_seconds(), COLLECTION: self._collection_seconds}
            self._collection_seconds = 0
        return report

    def pytest_runtest_logreport(self, report):
        self._seconds_by_file.update(getattr(report, "cpu_seconds", {}))

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.section(f"CPU time: {self._seconds_by_file.total():.0f} s")
        if not self._clock.is_complete:
            terminalreporter.line("Without Linux's perf events, only the children that a test waits for are counted.")
        for file, seconds in self._seconds_by_file.most_common(self._limit):
            terminalreporter.line(f"{seconds:7.1f} s  {file}")


def pytest_addoption(parser):
    parser.addoption("--cpu-times", type=int, metavar="N", help="list the N files that took the most CPU time")


def pytest_configure(config):
    if limit := config.getoption("cpu_times"):
        config.pluginmanager.register(CpuTimes(limit))
