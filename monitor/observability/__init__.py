"""Counters, latency sketches, the event journal, alerts, scheduled checks and trace export."""
