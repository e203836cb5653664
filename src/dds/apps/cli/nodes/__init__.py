"""`dds node`: running a storage node."""
