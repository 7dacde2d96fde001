"""Judge a fault's run, and write its verdict, page and JSON."""
