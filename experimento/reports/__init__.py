"""Build the reports of a run from its summary. `formats` lists them, and `experimento.output` renders them."""
