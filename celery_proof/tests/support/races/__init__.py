"""Generated tasks with and without races, for `diagnose --overlaps`. See docs/contributing/testing.md."""
