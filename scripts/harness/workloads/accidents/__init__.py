"""The deployment, clients, accidents and trials of `scripts/run accidents`."""
