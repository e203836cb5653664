"""The client behind the Python API and the command line. Start at session.py; CONTRIBUTING.md lists the subpackages."""
