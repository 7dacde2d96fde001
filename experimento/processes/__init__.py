"""Find, stop and restart the processes of an application."""
