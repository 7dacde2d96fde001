"""A diagnosis keeps the path of its experiment file exactly."""

from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import DiagnosisReport


def test_a_path_that_is_not_utf8_is_read_back(tmp_path):
    report = DiagnosisReport("shop", "/srv/r\udce9plica/experiment.toml", 1.0, {}, {}, ())
    history.write_report(tmp_path, report)
    assert history.read_report(tmp_path).file == report.file
