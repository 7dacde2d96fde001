"""Run folders: typed models, readers and writers for request records, trails, events and latencies."""
