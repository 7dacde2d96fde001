"""Restart an application's processes during a proof, and direct their agents.

`experimento.processes` finds the processes and plans a restart. `restarter` carries it out, and `startup` waits for it.
`services` selects the processes that are not workers.
"""
