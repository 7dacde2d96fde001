"""The parts of an experiment file: its schema, its variables and the starter file. `system.reading` loads one."""
