"""What became of a load's requests, from the suite's ledger or from an application's journals and witnesses."""
