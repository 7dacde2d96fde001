"""Find how a trial's effects differ from those of a request without a fault. Everything here is pure.

`observe` records the effects, and `judge` decides what the differences mean. `request` is the entry point. `actors` and
`sharing` select the request's own effects, by the `patterns` of its usual work. `comparison` then counts them, with
`rows` for SQL and `files` for files. `variation` finds the values on which the baselines agree only by chance.

- A *baseline* is a request that was recorded without a fault. *Usual* means "as in the baselines".
- An effect's *owner* is the task that had it, the web server, or a *relay*: another process, such as an outbox's.
- Its *target* is what it changes: a table, a key, an address, or the task that it publishes.
- Its *site* is its owner, its kind and the lines of code that led to it, such as "the mail that `confirm` sends at
  tasks.py:12". A site is the same in every request and in every turn of a loop, so effects are matched by it.
- A difference that is `MISSING` or `REPEATED` is harm. `UNEXPECTED`, `ALTERED` and `UNSEEN` leave a trial undecided.
"""
