"""Find, stop and restart the processes of an application.

- Find: `find` turns `[[process]]` tables into instances, with `pids`.
- Stop: `instance` defines the ways to end one. `local` implements them with signals, and `container` with commands.
  `spared` deals with a table that names the user's terminal, which never gets a signal.
- Restart: `restart_plan` and `redis_restart` prepare a start.
- Describe: for `init`, `describe` turns a process of this `machine` into a table, with `ancestors`, `titles`,
  `command_line` and `paths`.
"""
