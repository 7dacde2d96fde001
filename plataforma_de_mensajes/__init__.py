"""The messaging platform role: relays requests to the receptor and answers to the monitor."""
