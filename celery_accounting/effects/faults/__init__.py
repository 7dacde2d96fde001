"""Make an effect fail for `diagnose --errors`, and only in the proof's own request."""
