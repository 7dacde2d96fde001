"""Statistics shared by the panel and the run reports."""
