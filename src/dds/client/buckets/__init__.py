"""Buckets of named objects on the network. Start at store.py. Source: docs/spec/buckets.md."""
