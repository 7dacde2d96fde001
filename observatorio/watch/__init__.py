"""Watch the suite itself: its uptime, restarts and outages, and the traces of its checks."""
