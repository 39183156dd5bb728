"""The parts of `scripts/run rude_clients`: what the rude clients say, how they leave, who watches, and what must be left afterwards."""
