"""A container's PID is signalled only if it is that container's on this machine. `docker` is a script here."""

import os
import subprocess
import sys
from datetime import UTC, datetime

import psutil
import pytest

from comun.errors import SuiteError
from experimento.faults.actions import inject
from experimento.processes.pids import find_pids
from experimento.supervision import rollback
from experimento.system.file.fault_tables import Process
from tests.support.waiting import missing, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs PID namespaces")


def fake_docker(folder, monkeypatch, pid, started):
    moment = datetime.fromtimestamp(started, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f123Z")
    docker = folder / "docker"
    docker.write_text(f"#!/bin/sh\ncase $3 in *Pid*) echo {pid};; *) echo '{'c0ffee' * 10} \"{moment}\"';; esac\n")
    docker.chmod(0o700)
    monkeypatch.setenv("PATH", f"{folder}{os.pathsep}{os.environ['PATH']}")


def find_container(folder, monkeypatch, pid, started):
    fake_docker(folder, monkeypatch, pid, started)
    return find_pids(Process(name="worker", container="shop"), folder)


def test_a_local_process_with_the_containers_pid_is_refused(tmp_path, monkeypatch):
    with pytest.raises(SuiteError, match="no es suyo en esta máquina"):
        find_container(tmp_path, monkeypatch, os.getpid(), psutil.Process().create_time())


def test_an_isolated_process_is_the_container_only_if_it_started_with_it(tmp_path, monkeypatch):
    argv = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child", "cat"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE) as wrapper:
        wait_until(lambda: wrapper.poll() is not None or psutil.Process(wrapper.pid).children(), 10)
        if wrapper.poll() is not None:
            missing("PID namespaces")
        (child,) = psutil.Process(wrapper.pid).children()
        assert find_container(tmp_path, monkeypatch, child.pid, child.create_time()) == [child.pid]
        with pytest.raises(SuiteError, match="no es suyo"):
            find_container(tmp_path, monkeypatch, child.pid, child.create_time() - 3_600)


def test_a_stopped_container_is_not_running(tmp_path, monkeypatch):
    with pytest.raises(SuiteError, match="«worker» no está en marcha"):
        find_container(tmp_path, monkeypatch, 0, 0.0)


def test_a_fault_neither_signals_nor_restarts_a_local_process_with_the_containers_pid(tmp_path, monkeypatch):
    (tmp_path / "experiment.toml").write_text(
        "name = 'shop'\n[put]\nurl = 'http://shop/{id}'\n"
        "[[process]]\nname = 'worker'\ncontainer = 'shop'\nstart = 'true'\n"
    )
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    monkeypatch.setenv("EXPERIMENT", str(tmp_path / "experiment.toml"))
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as stranger:
        fake_docker(tmp_path, monkeypatch, stranger.pid, psutil.Process(stranger.pid).create_time())
        with pytest.raises(SuiteError, match="no es suyo en esta máquina"):
            inject("worker-kill")
        assert stranger.communicate(b"alive") == (b"alive", None)
    assert stranger.returncode == 0
    assert rollback.replay(tmp_path, "worker-kill") == []
