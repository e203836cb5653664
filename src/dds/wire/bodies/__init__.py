"""The bodies of ledger transactions, by subject. Import them from `dds.wire.ledger`."""
