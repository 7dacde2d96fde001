"""Development scripts; each has a make target."""
