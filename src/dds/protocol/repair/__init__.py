"""Every repair decision, without I/O: who is absent, what is due, whose turn it is, and in which order to work."""
