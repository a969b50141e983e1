"""The clients of the "wire" tier, which reach the members over simulated TCP."""
