"""Capacity search: find the highest load that still meets the requirements."""
