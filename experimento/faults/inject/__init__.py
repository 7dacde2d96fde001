"""Break a system and repair it: the injections, their confirmation, locks and sandboxes."""
