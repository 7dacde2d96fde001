"""The search for the highest load that still meets the requirements."""
