"""Judge a run: parse the requirements, measure the run, give each requirement a verdict and build the summary."""
