"""The edge cache, which keeps blocks near their readers."""
