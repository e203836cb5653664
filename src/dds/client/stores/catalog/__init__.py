"""The catalog on the network: synchronization, payment and scheduling."""
