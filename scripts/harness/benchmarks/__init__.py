"""Commands that print figures. A missed target fails them only with --check, unless their help says otherwise."""
