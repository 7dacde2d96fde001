"""Fault injection: `procedure.run_experiment` tells the story of one experiment, and `runner.run_fault` runs it."""
