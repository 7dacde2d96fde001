"""Benchmarks and statistical simulations that produce the figures in the README and the docs."""
