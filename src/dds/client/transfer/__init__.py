"""Moves fragments to and from nodes for put, get, repair, audit and tiering. Source: docs/spec/transfers.md."""
