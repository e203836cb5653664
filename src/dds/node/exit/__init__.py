"""Graceful exit: a node hands its shares over to other nodes before it leaves the network."""
