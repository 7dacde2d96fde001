"""`diagnose --prove` and `--errors`: inject one fault into each request, and judge what becomes of it.

    run a trial              -> Evidence    `observe` and `inject`; all waiting and I/O end here
    judge(evidence, policy)  -> harms       `compare` and `judge`; pure
    group and rank harms     -> findings    `celery_proof.diagnosis`; pure

`runner` is the entry point, and docs/architecture.md follows one request through the stages. If the workers cannot be
paused, `under_load` kills them during a load instead.

Terms (`celery_accounting.effects` defines effect, operation and site):

- trial: one request with one fault. `Trial` is the kind of that fault.
- baseline: a request without a fault. "Usual" means "as in the baselines".
- control: a request without a fault after the last trial, which shows whether a value varies by itself.
- gap: the moment just before an effect, at which a crash leaves the work half done.
- relay: a process or periodic task that publishes a request's task later, as from an outbox. A sweeper does the work
  that a task left undone.
- sibling: a task that the request publishes, but that does not carry the request's id.
- witness: a source that the user declares, such as an SQL query, which shows whether a request did its work.
"""
