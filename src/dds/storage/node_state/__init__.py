"""What a node records besides its fragments: queues, indexes, caches and the denylist."""
