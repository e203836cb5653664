"""Repairing one segment, or all segments of some content: used by `dds repair`, by puts and by nodes."""
