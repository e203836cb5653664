"""A node's crash-safe fragment store (docs/spec/fragment-store.md)."""
