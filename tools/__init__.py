"""Development scripts; each is run by a make target or by `.ci/run`."""
