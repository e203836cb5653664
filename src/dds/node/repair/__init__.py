"""Automatic repair: by a paid node of the segments that it holds, and by a home's daemon of what the home has stored."""
