"""Schedule the targets' checks, follow their state, and record their incidents and alerts."""
