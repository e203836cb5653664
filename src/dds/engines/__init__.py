"""The engines that order ledger transactions: embedded, NATS JetStream and CometBFT (docs/manual/engines.md)."""
