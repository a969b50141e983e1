"""Small modules that every layer may use: addresses, durations, text decoding, pacing and fork safety.

``settings_table`` defines the bounds of a node's settings and the agent's options. ``security`` has keys and TLS, and
``system`` hides the differences between operating systems.
"""
