"""How a machine becomes a ledger host, and stops being one. Source: docs/spec/hosts.md."""
