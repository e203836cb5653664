"""Working keys: adding and listing them, and passing all that one key has to its heir. Source: docs/spec/keys.md."""
