"""The client behind the Python API and the command line: `client.py`, its results, and one subpackage per task."""
