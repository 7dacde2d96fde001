"""The request that an experiment file describes: build it, vary it, log in for it and interpret its response."""
