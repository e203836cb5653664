"""Rare events that need a certain network, played before a run's random steps. See docs/fault-tester.md, "Preludes"."""
