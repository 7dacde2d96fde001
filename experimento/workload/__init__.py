"""The load generator: send requests to the system under test and record the outcome of each."""
