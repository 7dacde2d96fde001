"""The `diagnose` command's work: risks implied by an application's settings, and the faults that demonstrate them."""
