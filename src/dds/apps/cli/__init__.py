"""The `dds` command. `start` and `main` dispatch; each command is a module in the subpackage of its subject."""
