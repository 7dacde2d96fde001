"""The plugins that split the test files among the workers, and that measure their CPU time."""

import re
import subprocess
import sys

from comun.installation import ROOT

# The shell exits at once, so nothing waits for the process that takes the CPU.
BUSY_ORPHAN = """
import subprocess, sys
def test_it():
    code = "import time\\nwhile time.process_time() < 0.3: pass"
    subprocess.check_output(["sh", "-c", '"$0" -c "$1" &', sys.executable, code])
"""


def test_each_file_is_collected_once_and_the_cpu_time_of_its_orphans_counts(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests")
    for name, test in {"busy": BUSY_ORPHAN, "one": "def test_it(): pass", "two": "def test_it(): pass"}.items():
        (tmp_path / "tests" / f"test_{name}.py").write_text(f"open('imports', 'a').write('{name} ')\n{test}")
    plugins = ["-p", "xdist.plugin", "-p", "split_files", "-p", "cpu_times"]
    for name in ("split_files.py", "cpu_times.py"):
        (tmp_path / name).write_text((ROOT / "tests" / "support" / name).read_text())
    argv = [sys.executable, "-m", "pytest", *plugins, "-n2", "--dist=each", "--split-files", "--cpu-times=9"]
    output = subprocess.check_output(
        argv, cwd=tmp_path, env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": tmp_path}, text=True
    )

    assert sorted((tmp_path / "imports").read_text().split()) == ["busy", "one", "two"]
    assert "3 passed" in output
    assert "[100%]" in output
    (seconds,) = re.findall(r"([\d.]+) s  tests/test_busy.py", output)
    assert float(seconds) >= 0.3 or "only the children that a test waits for" in output
