"""One suite per log directory."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from comun.logs_claim import CLAIM, LogsInUse, claim_directory

ROOT = Path(__file__).parents[3]
ONE, OTHER = "redis://:s3cret@127.0.0.1:7001/0", "redis://127.0.0.1:7002/0"
HOLD = """
import pathlib, sys
from comun.logs_claim import claim_directory
claim_directory(pathlib.Path(sys.argv[1]), sys.argv[2:])
print(flush=True)
input()
"""


def test_a_claim_lasts_until_its_process_is_killed(tmp_path):
    argv = [sys.executable, "-c", HOLD, tmp_path, ONE]
    with subprocess.Popen(argv, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout.readline()
            with pytest.raises(LogsInUse, match=r":7001/0.*LOGS_DIR"):
                claim_directory(tmp_path, [OTHER])
        finally:
            holder.kill()
    assert b"s3cret" not in (tmp_path / CLAIM).read_bytes()
    claim_directory(tmp_path, [OTHER]).close()


@pytest.mark.parametrize("url", [ONE, "redis://localhost:7001", "rediss://user:other@[::1]:7001/?db=0"])
def test_log_managers_of_one_suite_share_the_claim(tmp_path, url):
    first = claim_directory(tmp_path, [ONE])
    with closing(claim_directory(tmp_path, [url])):
        first.close()
        with pytest.raises(LogsInUse):
            claim_directory(tmp_path, [OTHER])


def test_another_database_of_the_same_server_is_another_suite(tmp_path):
    with closing(claim_directory(tmp_path, [ONE])), pytest.raises(LogsInUse):
        claim_directory(tmp_path, ["redis://127.0.0.1:7001/1"])


def test_a_suite_may_have_a_socket_and_a_port(tmp_path):
    with closing(claim_directory(tmp_path, [f"unix://:s3cret@{tmp_path}/broker.sock", ONE])):
        claim_directory(tmp_path, [ONE]).close()


def test_a_damaged_claim_is_replaced(tmp_path):
    (tmp_path / CLAIM).write_text("not a database" * 20)
    with closing(claim_directory(tmp_path, [ONE])), pytest.raises(LogsInUse):
        claim_directory(tmp_path, [OTHER])


def test_a_missing_directory_is_left_for_the_log_manager_to_report(tmp_path):
    assert claim_directory(tmp_path / "missing", [ONE]) is None
