"""The origin role: a home's daemon completes puts after their command has exited."""
