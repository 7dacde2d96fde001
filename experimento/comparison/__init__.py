"""Comparison of runs: two runs, repeated runs, or a history."""
