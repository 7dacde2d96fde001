"""Watch targets and the suite itself, and show the results. The path of a check does not depend on it.

`probes` asks a target, `counters` counts the answers, `watch` turns them into states, incidents and alerts, and `panel`
shows all that. Each imports only those before it. The roles' launchers assemble the parts that they use.
"""
