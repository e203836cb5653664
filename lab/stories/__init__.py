"""Scenarios that use only commands from the manual. Each module has `run(lab)`, which raises if the scenario fails."""
