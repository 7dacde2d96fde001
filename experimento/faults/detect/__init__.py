"""Measure how a monitor detects the faults that are repeated, or that a system makes itself."""
