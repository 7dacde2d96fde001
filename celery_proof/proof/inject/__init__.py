"""Inject one fault into a request, and return the evidence. `kinds` has a module for each kind of fault."""
