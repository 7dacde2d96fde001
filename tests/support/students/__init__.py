"""Students' edits of the suite, drawn from a seed, and what an independent client says of their verdicts.

`tactics` has the code that a student writes, and `cases` crosses it with faults and requirements. `live` runs a case
beside the `client`, `truth` checks the verdicts, and `stored` keeps the run for the quick tests.
"""
