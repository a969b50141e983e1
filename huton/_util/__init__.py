"""Small modules that every layer may use: addresses, TLS, text decoding, fork safety and log rate limits."""
