"""`diagnose --prove`: crash a request at each step of its tasks, and judge what becomes of it."""
