"""Send requests, follow them in the journals, and wait until they have settled."""
