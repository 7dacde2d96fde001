"""A figure that no source measured is not given as zero."""

from comun.config.settings import Settings
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import read_system


def test_work_unknown_to_the_client_needs_a_journal(tmp_path):
    file = tmp_path / "experiment.toml"
    file.write_text('name = "shop"\n[put]\nurl = "http://127.0.0.1:1/orders"\n')
    evidence = ApplicationEvidence(read_system(file, {}.get), Settings())
    assert evidence.unknown({"1"}, 0, 2**60) is None
