"""Buckets, without I/O: changes to the index, listing, and choosing what to compact. Source: docs/spec/buckets.md."""
