"""The system under test: the experiment file that describes it, and the evidence about its requests."""
