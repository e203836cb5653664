"""The ledger as its users see it: sending transactions within a spending limit, reading proven state. Start at client.py."""
