"""The agent process and its Redis and HTTP front ends."""
