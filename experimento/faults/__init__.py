"""Fault injection: the fault catalogue, Chaos Toolkit experiments, sandboxes and the measurement of each outcome."""
