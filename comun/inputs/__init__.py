"""Readers for users' input: text files, TOML, id lists and quantities."""
