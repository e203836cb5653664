"""The fault tester: users' commands and faults, chosen by a seed, on the real product (docs/fault-tester.md)."""
