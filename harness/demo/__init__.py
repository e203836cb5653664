"""`make demo`: a local network stores real files, loses nodes and repairs itself."""
