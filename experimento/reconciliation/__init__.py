"""Reconciliation: verify, check by check, that the outbox, the ledger and the text files agree."""
