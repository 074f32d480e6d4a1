"""Runs programs and waits for their effects."""

import json
import os
import re
import signal
import subprocess
import tempfile
import time
from contextlib import contextmanager

TIMEOUT_SECS = 120
# The caller's proxy, display and Nuthatch settings must not reach the tests.
ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": os.environ.get("HOME", "/"), "LC_ALL": "C.UTF-8"}


def run(*command, env=ENVIRONMENT, code=0):
    """Returns a program's output, and checks its exit code unless `code` is None."""
    # Wine's background processes would keep a pipe open.
    with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        done = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr,
                              timeout=TIMEOUT_SECS, check=False)
        stdout.seek(0)
        stderr.seek(0)
        output, errors = (file.read().decode(errors="replace") for file in (stdout, stderr))
    # A crash of the Windows program gives an exit code. A signal is Wine's own, which now and then dies while it exits.
    if command[0] == "wine" and done.returncode == -signal.SIGSEGV and output.endswith("}\n"):
        print(f"Wine crashed after the result of {command}, so its exit code is unknown.", flush=True)
        return output
    assert code in (None, done.returncode), f"{command} exited with {done.returncode}:\n{output}{errors}"
    return output


def run_json(*command, **options):
    return json.loads(run(*command, "--json", **options).splitlines()[-1])


@contextmanager
def server(command, log, ready, env=ENVIRONMENT):
    """Runs a program in the background, and yields the match of the pattern `ready` in its output."""
    with log.open("w") as file:
        process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
    try:
        eventually(log.read_text, lambda text: re.search(ready, text) or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        yield re.search(ready, log.read_text())
    finally:
        process.kill()
        process.wait()


def eventually(get, accept=bool):
    """Returns the first value of `get` that is accepted."""
    deadline, pause = time.monotonic() + TIMEOUT_SECS, 0.2
    while not accept(value := get()):
        assert time.monotonic() < deadline, f"timed out; the last value was {value!r}"
        time.sleep(pause)
        pause = min(2 * pause, 4)
    return value
