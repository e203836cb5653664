"""Code shared by the client and the daemons: tasks, logs, signals, supervisors, metrics and processes."""
