"""Watch the targets and the suite itself: the targets file, jobs' calls, incidents, restarts and traces.

`targets` schedules the checks and follows each target's state, and `alerts` delivers the alerts.
"""
