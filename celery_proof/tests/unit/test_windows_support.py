"""On Windows, a proof is refused before anything starts."""

import pytest

from celery_proof.cli import diagnose
from tests.unit.experimento.faults.test_windows_support import REPLICAS, check_refused, on_windows

__all__ = ["on_windows"]  # fixtures


@pytest.mark.parametrize("option", ["--prove", "--errors", "--overlaps"])
def test_a_refusal_names_its_subject_and_wsl(option, tmp_path):
    check_refused(diagnose, [option, *REPLICAS], option, tmp_path)
