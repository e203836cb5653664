"""Audits: proving stored data, witnessing other nodes' proofs, and collecting earnings."""
