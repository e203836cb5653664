"""Publicly verifiable challenges, answers and evidence (docs/spec/proofs.md)."""
