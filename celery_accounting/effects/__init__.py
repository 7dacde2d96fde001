"""Record what an application does outside its process.

`hooks` passes each library to its watcher, such as `integrations.smtp`. The watcher wraps the library
with `patching`, and describes each call as an `Intent`. `recorder` writes it in the format of
`record`, with the line of code from `origin` and the task from `runs`. `digests` and `targets` keep
the application's values out of the file. During a proof, `sql.rows` reads what each SQL write changes.

For `diagnose --errors`, `injection` decides which operation fails, and its watcher makes it fail.
In `faults`, `lineage` and `marking` keep that to the proof's own request. `clock` expires the keys of a skipped wait,
and `handlers` examines `except` blocks. `runtime.limits` expires a time limit.

Glossary:

- agent: this library, inside the application. The suite is the program that reads its files.
- blind spot: something that stays open and whose uses cannot be observed, such as a child process.
- digest: a salted hash, which lets the suite compare values without knowing them.
- effect: one change outside the process, such as an SQL write, a mail or a published task.
- injection: the fault that the suite has requested for one operation.
- intent: the description of a call that is about to be made.
- item: the digest of exactly what an effect changes, such as a row or a key.
- lease: a file that holds the salt. The suite renews it during a proof (`diagnose --prove`).
- lineage: a task, its retries and the tasks that descend from it.
- marked: the web request that carries the token of the requested fault.
- operation: effects that a crash cannot separate, such as a commit's. It has a start record and an end record.
- private: done by logging, telemetry or Celery for its own purposes, and so not an effect.
- run: one execution of a task.
- site: an effect's kind and call stack, plus its table or published task. It is equal across requests.
- stamp: a value that differs in every run, such as the present time or the process's id.
- target: the readable name of what an effect changes, without values: `orders` or `INCR visits:*`.
- trail: the lines from a call back to its task or view, also across threads and coroutines.
- unseen: a driver, a socket or a child process was used, but the agent cannot tell what that changed.
- unsure: the call was observed, but whether it succeeded, or what a repeat would do, is unknown.
- watcher: the code that wraps one library to observe its calls.
"""
