"""Code shared by the client and daemons: tasks, logs, signals, supervisors, metrics, processes and the ledger client."""
