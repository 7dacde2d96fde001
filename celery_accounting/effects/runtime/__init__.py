"""Watch what all libraries share: files, sockets, child processes, unknown drivers, threads and coroutines."""
