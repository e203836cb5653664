"""Uploads: packing blocks into segments, sending them to nodes, and publishing the manifest."""
