"""The words for a segment's health, where they differ from the values in JSON."""

from typing import Final

HEALTH_WORDS: Final = {"whole": "healthy", "hopeless": "unavailable"}
