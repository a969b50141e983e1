"""Run a script under debugpy with its default settings, as an editor does, and exit with the script's code."""

import itertools
import json
import subprocess
import sys
from pathlib import Path

adapter = subprocess.Popen(
    [sys.executable, "-m", "debugpy.adapter"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
)
numbers = itertools.count(1)


def send(command, **arguments):
    body = json.dumps({"seq": next(numbers), "type": "request", "command": command, "arguments": arguments}).encode()
    adapter.stdin.write(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
    adapter.stdin.flush()


with adapter:
    send("initialize", adapterID="python")
    send("launch", program=str(Path(sys.argv[1]).absolute()), console="internalConsole", cwd=str(Path.cwd()))
    while True:
        size = int(adapter.stdout.readline().split()[1])
        match json.loads(adapter.stdout.read(len(b"\r\n") + size)):
            case {"event": "initialized"}:
                send("configurationDone")
            case {"event": "output", "body": {"category": "stdout" | "stderr", "output": text}}:
                print(text, end="")
            case {"event": "debugpyAttach"}:
                sys.exit("a child process waits for the debugger")
            case {"event": "exited", "body": {"exitCode": code}}:
                send("disconnect")
                adapter.communicate()
                sys.exit(code)
