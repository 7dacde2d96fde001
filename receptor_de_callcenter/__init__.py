"""The call centre receptor role: answers each check from a simulated model or by probing a real component."""
