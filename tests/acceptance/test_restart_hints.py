"""What `stop`, the next `up` and `test-alert` know of a suite that was started in another terminal."""

import shlex
from pathlib import Path

from experimento.exits import Exit
from tests.support.watched import serving_world


def test_the_command_that_stop_prints_restores_the_run_and_a_bare_up_warns(start_suite, tmp_path: Path):
    with serving_world() as world:
        file, var_dir = tmp_path / "my targets.toml", str(tmp_path / "var")
        file.write_text(world.describe("orders") + world.describe("site"))
        first = start_suite(options=["--callcenter", "2"], TARGETS=str(file), VAR_DIR=var_dir, LOGS_KEPT="3")
        assert first.output().rstrip().endswith("python -m experimento status")
        assert "sin vigilar" not in first.output()
        del first.env["TARGETS"], first.env["LOGS_KEPT"]
        restart, variables = first.run("stop").stdout.splitlines()
        options = shlex.split(restart.partition("python -m experimento up ")[2])
        assert options == ["--callcenter", "2", "--targets", str(file)]
        assert variables.endswith("no define: LOGS_KEPT")

        second = start_suite(options=options, VAR_DIR=var_dir)
        assert "Se vigilan 2 destinos" in second.output()
        assert "sin vigilar" not in second.output()
        assert second.run("stop").stdout.splitlines() == [restart]

        bare = start_suite(VAR_DIR=var_dir)
        assert "quedan sin vigilar 2 destinos de la ejecución anterior: orders, site." in bare.output()
        assert shlex.join(options) in bare.output()
        refused = bare.run("test-alert")
        assert refused.returncode == Exit.USAGE
        assert "ni esta terminal ni la suite" in refused.stderr


def test_test_alert_uses_the_running_suites_channels_and_no_secret_reaches_the_disk(start_suite):
    with serving_world() as world:
        suite = start_suite(ALERT_WEBHOOK=f"{world.url}/hook-s3cr3t-path", ALERT_COMMAND="false")
        done = suite.run("test-alert", ALERT_WEBHOOK="", ALERT_COMMAND="")
        assert done.stdout.splitlines()[1:] == ["webhook: entregada", "command: no se entregó (código de salida 1)"]
        assert done.returncode == Exit.UNAVAILABLE
        own = suite.run("test-alert", ALERT_WEBHOOK="", ALERT_COMMAND="true")
        assert (own.returncode, own.stdout) == (Exit.MET, "command: entregada\n")
        assert [alert["kind"] for alert in world.alerts].count("test") == 1
        assert not list(suite.var_dir.glob("test-alert*"))
        assert not [path for path in suite.logs_dir.rglob("*") if path.is_file() and b"s3cr3t" in path.read_bytes()]
