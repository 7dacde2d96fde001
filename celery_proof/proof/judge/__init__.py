"""Decide from a trial's evidence what harm it did. Everything here is pure.

To see why a trial got its verdict, start at `verdict.judge`:

1. Compare the request with the baselines. After an error, `handling` first takes out what the error handlers did.
   `second_calls` keeps, as doubts, those of their calls that may repeat the work.
2. `excusing` sets the harmless differences aside, by the rules of `excuses`.
3. A policy names the harm: `crash_policy`, `error_policy`, `overlap_policy` or `late_write_policy`.
4. `doubts` makes undecided what the trial does not prove. `continuation` says how the retry or the next tick fared,
   and `rerun` why one more run did not finish the work.
5. `held_claims` adds the harm of locks that stay.
6. `rating` gives each harm its severity. `occasion` says how common the fault is.

The verdict is stored as a *row* of the report (`CrashRow`). `stored_harms`, `grouping` and `order` make the findings.

The whole package uses these terms:

- A *trial* is one request with one fault. Its *point* says which fault came where.
- The *baselines* are a few requests without a fault. *Usual* means "as in the baselines".
- An effect's *owner* is the task or the web server that made it. Its *site* is its call stack.
- The *victim* is the owner that had the fault. `own_effects` and `own_missing` are the victim's.
- A *tick* is one run of a periodic task.
- A harm's *mechanism* is how the code came to do it, and decides the remedy.
"""
