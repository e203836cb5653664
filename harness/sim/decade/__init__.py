"""Ten unattended years of a network, on the real ledger rules and repair policy with default parameters (docs/decade.md)."""
