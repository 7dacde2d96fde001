"""The `diagnose` command's work: risks implied by an application's settings, and the faults that demonstrate them.

- risk: a way to do harm that the settings allow. Its verdict adds the evidence of the faults, and sets the exit code.
- harm: one stored `Finding` of one crash, with the effects that it concerns.
- ranked finding: the harms and risks that one change fixes. The manual calls it just a finding.
- offer: the `[[accept]]` table that covers exactly one ranked finding.
"""
