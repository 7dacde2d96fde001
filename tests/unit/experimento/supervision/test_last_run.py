import os

import pytest

from comun.errors import SuiteError
from experimento.supervision import alert_trial, last_run
from experimento.supervision.last_run import LastRun
from experimento.supervision.running import Running

RUN = LastRun(7, ["up", "--port", "8080"], "/etc/a.toml", ["orders", "site"], [])


@pytest.mark.parametrize(
    ("file", "watched", "lines"),
    [
        ("/etc/a.toml", {"orders", "site", "new"}, 0),
        ("/etc/renamed.toml", {"orders", "site"}, 0),
        ("/etc/a.toml", {"orders"}, 1),  # edited meanwhile: the same command would not help
        ("/etc/b.toml", {"orders"}, 2),
    ],
)
def test_only_targets_that_are_no_longer_watched_get_a_warning(file, watched, lines):
    warning = last_run.describe_unwatched(RUN, file, watched)
    assert len(warning.splitlines()) == lines
    assert ("site" in warning, "orders" in warning) == (lines > 0, False)


@pytest.mark.parametrize("text", ["", "[]", '{"pid": 7}', "\xff"])
def test_a_damaged_record_counts_as_none(tmp_path, text):
    (tmp_path / last_run.FILE).write_text(text, "latin-1")
    assert last_run.read(tmp_path) is None


def test_a_suite_that_left_no_record_is_restarted_with_its_targets(tmp_path):
    last_run.write(tmp_path, RUN)
    suite = Running("", "", tmp_path, pid=8, receptor={"TARGETS": "/etc/b.toml"})
    assert last_run.describe_restart(tmp_path, suite).endswith("experimento up --targets /etc/b.toml")


def test_a_request_for_a_test_alert_that_nobody_takes_is_withdrawn(tmp_path):
    with pytest.raises(SuiteError, match="no responde"):
        alert_trial.ask_suite(tmp_path, os.getpid(), pickup_timeout=0.1)
    assert list(tmp_path.iterdir()) == []


def test_the_advice_for_a_stopped_suite_repeats_its_last_run(tmp_path):
    assert last_run.advise_start(tmp_path).endswith("experimento up")
    last_run.write(tmp_path, RUN._replace(variables=["ALERT_URLS"]))
    command, variables = last_run.advise_start(tmp_path).splitlines()
    assert command.endswith("experimento up --port 8080 --targets /etc/a.toml")
    assert variables.endswith(": ALERT_URLS")


@pytest.mark.parametrize(
    ("is_main_process", "cgroup", "ending"),
    [
        (True, "0::/system.slice/watch.service", ": systemctl start watch.service"),
        (False, "0::/system.slice/cron.service", ": TOK"),
        (True, "0::/user.slice/user-1000.slice/session-2.scope", ": TOK"),
    ],
)
def test_a_systemd_service_is_started_with_systemctl(tmp_path, monkeypatch, is_main_process, cgroup, ending):
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid() if is_main_process else os.getppid()))
    (tmp_path / "cgroup").write_text(f"{cgroup}\n")
    command = last_run.find_service_command(tmp_path / "cgroup")
    last_run.write(tmp_path, RUN._replace(variables=["TOK"], service_command=command))
    assert last_run.advise_start(tmp_path).endswith(ending)
