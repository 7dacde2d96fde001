"""The lines that the monitor worker logs for the answers."""

import logging

from comun import ids, secrets
from comun.causes import Cause, Code
from comun.checks import make_failed
from comun.config.targets import Job, Target, Targets
from comun.log_lines import CleanRecord
from monitor.answers import format_answers


def test_names_and_causes_are_logged_without_secrets(monkeypatch):
    monkeypatch.setattr(secrets, "_registered", {})
    target = Target("job-canary-0123456789", Job(60, 1))
    own = ids.new_id(1_800_000_000_000_000, 1)
    cause = Cause(Code.CLIENT, "got canary-0123456789")
    checks = [make_failed(check_id, (1, 2, 3), cause) for check_id in (own, ids.add_target_key(own, target.key))]
    secrets.register("canary-0123456789")

    message = format_answers(checks, Targets([target]))

    text = CleanRecord("name", logging.INFO, "", 0, message, (), None).getMessage()
    assert ("canary" not in text, text.count("got ***"), text.count("\n    ")) == (True, 2, 2)
