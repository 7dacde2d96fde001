"""A question at a real terminal."""

import os
import sys

import pytest

from experimento.cli.questions import ask_yes_or_no


@pytest.mark.skipif(sys.platform == "win32", reason="it has no pseudo-terminals")
@pytest.mark.parametrize(("typed", "timeout", "answer"), [(b"s\n", 30, True), (b"\n", 30, False), (b"", 0.01, False)])
def test_a_question_takes_silence_for_no(monkeypatch, typed, timeout, answer):
    keyboard, device = os.openpty()
    with os.fdopen(keyboard, "wb", buffering=0) as keys, os.fdopen(device) as terminal:
        monkeypatch.setattr(sys, "stdin", terminal)
        keys.write(typed)
        assert ask_yes_or_no("¿Seguir?", timeout=timeout) is answer
