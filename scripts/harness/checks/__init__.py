"""Commands that fail when a result is wrong."""
