"""Count words, and keep the counts between runs.

echo "to be or not to be" | python examples/script.py
"""

import sys

import huton

with huton.sync.open("data/words") as node:
    words = node.bucket("words", codec="json")
    for word in sys.stdin.read().split():
        words.increment(word)
    for entry in words.scan():
        print(entry.value, entry.key.decode())
