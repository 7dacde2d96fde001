"""Decide from a trial's evidence what harm it did. Everything here is pure.

`verdict` is the entry point. It applies the `excuses`, then `crash_policy` or `error_policy`, and then `rating`.
"""
