"""Virtual machines for the unmodified product: a clock, processes and a network in one thread, all decided by a seed."""
