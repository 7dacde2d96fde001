"""Present a diagnosis. `render` builds the document from the other modules' parts."""
