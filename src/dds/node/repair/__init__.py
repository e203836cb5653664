"""Automatic repair: a paid node repairs the segments that it holds, and a home's daemon repairs the home's content."""
