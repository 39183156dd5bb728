"""The errors that end a command with a message instead of a traceback."""


class Failed(Exception):
    """A result is wrong, or a measurement could not be taken. The exit code is 1."""


class UsageError(Exception):
    """The arguments are invalid. The exit code is 2."""
