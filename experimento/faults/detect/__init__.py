"""Observe a fault: its signs, and when the monitor reports it."""
