"""The HTTP client shared by the load generator, URL witnesses and the HTTP receptor."""
