"""`diagnose --prove`: crash a request at each step of its tasks, and judge what becomes of it.

`runner` is the entry point, and `table` leads through these stages:

1. `follower` sends requests without a crash. A `probe` follows each one in the journals.
2. `planning` chooses the crash `points`, from the table of `steps` and the kinds of fault in `causes.trials`.
3. The `crasher` of each kind, in `kinds/`, pauses a request at a point and injects its fault.
4. `effects` and `comparison` find the effects that differ, and `outcome` and `explanation` judge the request.

If the workers cannot be paused, `under_load` kills them during a load instead.
"""
