"""Count checks in the store, and read the counts back. `reader` hides which of the two stored layouts a target has."""
