"""Backups: puts of a path with retention, and their alerts."""
