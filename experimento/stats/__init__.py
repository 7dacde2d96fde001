"""Confidence intervals, verdicts, sequential tests and sample size planning."""
