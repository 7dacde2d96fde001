"""`diagnose --prove`: crash a request at each step of its tasks, and judge what becomes of it.

`runner` is the entry point, and `table` leads through these stages:

1. `follower` sends requests without a crash, and keeps some as `baselines`. A `probe` follows each one in the journals.
2. `planning` chooses the crash `points`, from the `steps`, the `gaps` and the kinds of fault in `causes.trials`.
3. The `crasher` of each kind, in `kinds/`, pauses a request at a point and injects its fault.
4. `actors` and `sharing` select the request's own effects, by the `patterns` of its usual work.
5. `effects`, `comparison` and `rows` find what differs, and `outcome` and `explanation` judge the request.

For `--errors`, an `injector` takes the crasher's place and makes one effect fail. `handling` sets the effects of error
handlers apart, and `error_outcome` judges the request.

If the workers cannot be paused, `under_load` kills them during a load instead.

Glossary (`celery_accounting.effects` defines effect, operation, item and unseen):

- account: the verdict of `experimento.account` on a request. Its `Ending` is an outcome with a cause.
- agent: `celery_accounting`, which runs inside the application and writes task events to journals.
- at rest: workers have received all of a request's messages, and none of its tasks is still running.
- baseline: a request without a crash. "Usual" means "as in the baselines".
- branch: a task that the request publishes directly, with all the tasks that descend from it.
- gap: the moment just before an effect, at which a crash leaves the work half done.
- hold: the time for which Redis keeps a dead worker's message out of its queue (the visibility timeout).
- induced: caused by the proof's own pause or by an earlier crash, and so no failure "without a crash".
- instance: one running copy of a `[[process]]` table of the experiment file.
- job: one run of a request's task, or a foreign task with its descendants, or a process.
- leftover: a new file that is all that remains of a request whose client got an error.
- owner: who caused an effect: a task (by name), the web server or a relay.
- piece: one row's change, or a whole effect that has no rows. To advance a row is to change it in the usual way.
- process id: the string that names an OS process in the journals. `CrashPoint.process` names a table instead.
- relay: a process or periodic task that finishes a request's work later, for example from an outbox table.
- service: an instance that runs the agent but is neither a worker nor beat, such as the web server.
- sibling: a task that the request publishes directly, but that does not carry the request's id.
- site: an effect's owner, kind and call stack, plus its table or published task. It is equal across requests.
- sweeper: a relay that does the work which a request's task left undone.
- trial: a kind of fault, such as killing the worker.
- witness: a source that the user declares, such as an SQL query, which shows whether a request did its work.
"""
