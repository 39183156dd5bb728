"""The requests, data and scenarios that commands run."""
