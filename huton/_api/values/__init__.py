"""Convert the application's values so that they come back equal. Codecs and tasks share this code."""
