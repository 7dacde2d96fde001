"""Access to another application's broker."""
