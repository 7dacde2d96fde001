"""The plain data that the stages share: where a fault is injected, its evidence, and its harm."""
