"""Parse SQL statements, follow their transactions, and read the `rows` that they change."""
