"""What commands share: options, sessions, exit codes, prompts and formatting."""
