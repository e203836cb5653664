"""Compaction: repacking mostly unused segments, and releasing them."""
