"""Find how a request's effects differ from the baselines'. Everything here is pure.

`request` is the entry point. `actors` and `sharing` select the request's own effects, by the `patterns` of its usual
work. `comparison` then counts them, with `rows` for SQL.
"""
