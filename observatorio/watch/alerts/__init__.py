"""Alert delivery, shared by the monitor worker and the `test-alert` command."""
