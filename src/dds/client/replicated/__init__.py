"""Mutable data that is replicated on the holders of an anchor: heads and append logs."""
