"""Generated tasks with and without races, for `diagnose --overlaps`. See docs/testing.md."""
