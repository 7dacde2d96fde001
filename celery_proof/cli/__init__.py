"""The commands, and the proof's parts of other commands. `celery_proof.extension` registers them."""
