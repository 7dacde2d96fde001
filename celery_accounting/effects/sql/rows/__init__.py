"""Observe what an SQL statement changes, by reading rows before and after it. This happens only during a proof.

`observation` is the entry point. It asks `reach` which tables the statement may write, and
`selection` which rows of its own table. A `reader` fetches them: `postgres`, `sqlite` or `mysql`.
`description` replaces their values with digests.

Glossary:

- direct rows: the rows that the statement itself names, by its `WHERE` or its `VALUES`.
- link: a trigger's condition that ties the rows which it writes to a direct row, such as `id = NEW.customer_id`.
- reaction: SQL that the database runs by itself, such as a trigger, a cascade or a function's body.
- serial: a column whose generated values increase, so that new rows come after the old ones.
- window: the time from the first read to the last, in which another connection may also write.
"""
