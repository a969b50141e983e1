"""A generator of random Redis commands on all types of values, and a reference model that predicts their effects."""
