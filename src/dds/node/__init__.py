"""The storage node: `node.py`, its daemon, and one subpackage per task."""
