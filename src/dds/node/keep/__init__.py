"""Share storage: admission, retention and garbage collection."""
