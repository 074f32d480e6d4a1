"""Reads the manual's commands, and runs them at a terminal as their reader would."""

import os
import pty
import re
import select
import termios
import time
from collections.abc import Callable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
TIMEOUT_SECS = 900
# After this time, a question that has no answer fails the drill.
QUESTION_SECS = 60
PASSPHRASE = "correct horse battery staple"
# The end of each prompt, and its answer. The first match counts.
ANSWERS = {
    r"passphrase[^\n]*: $": PASSPHRASE,
    r"password[^\n]*: $": "a long secret for the page",
    r"\[(yes|done)\]\s*$": "",
    r"(accept it|the same|added it|Continue)\? \[y/n\]\s*$": "y",
}
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Failure(Exception):
    """The product or the manual has not done what it should."""


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


def eventually(what: str, is_done: Callable[[], object], pause_secs: int = 5) -> None:
    deadline = time.monotonic() + TIMEOUT_SECS
    while not is_done():
        require(time.monotonic() < deadline, f"Timed out: {what}")
        time.sleep(pause_secs)


def blocks(page: str, heading: str) -> list[tuple[str, str]]:
    """The language and the text of each code block between a heading of a page and the next one."""
    text = (ROOT / "docs" / page).read_text()
    section = re.split(rf"(?m)^#+ {re.escape(heading)}\n", text)[1].split("\n## ")[0]
    return re.findall(r"^ *```(\w+)\n(.*?)^ *```", section, re.MULTILINE | re.DOTALL)


def command(page: str, part: str) -> str:
    """The first command in a page's code blocks that contains a text, without its prompt."""
    code = "".join(re.findall(r"(?ms)^ *```\w+\n(.*?)^ *```", (ROOT / "docs" / page).read_text()))
    for line in code.replace("\\\n", "").splitlines():
        if part in line:
            return re.sub(r"^\w*\$ ", "", line.strip())
    raise Failure(f"{page} has no command with {part!r}")


def printed_answers(said: str) -> dict[str, str]:
    """The prompts whose answers a command has printed: a token, and the parts of the sheet that `setup` asks for."""
    answers = {}
    if token := re.search(r"nuthatch-token\S+", said):
        answers[r"token[^\n]*: $"] = token[0]
    for row in re.findall(r"(?m)^(?: +\d+ [a-z]+){5}", said):
        answers.update({rf"word {number}\?.*\]\s*$": word for number, word in re.findall(r"(\d+) (\w+)", row)})
    for number, end in re.findall(r"(?m)^(\d): .* (\w{4})\s*$", said):
        answers[rf"of line {number}\?.*\]\s*$"] = end
    if passphrase := re.search(r"(?m)^Passphrase: (\S+)", said):
        answers[r"is the passphrase\?.*\]\s*$"] = passphrase[1]
    return answers


def at_terminal(arguments: Sequence[str], directory: Path, answers: dict[str, str]) -> str:
    """Runs a program, answers its prompts, and returns what it has printed.

    `answers` comes before the usual ones, and gains those that the program prints.
    """
    child, terminal = pty.fork()
    if child == 0:
        termios.tcsetwinsize(0, (50, 200))
        os.chdir(directory)
        os.execvp(arguments[0], list(arguments))
    said, answered, answer = "", 0, ""
    while True:
        is_question = said[answered:].rstrip().endswith("]")
        wait_secs = QUESTION_SECS if is_question else TIMEOUT_SECS
        require(select.select([terminal], [], [], wait_secs)[0], f"The command does not go on:\n{said}")
        try:
            said += os.read(terminal, 4096).decode(errors="replace")
        except OSError:
            break
        answers.update(printed_answers(ESCAPE_SEQUENCE.sub("", said)))
        unanswered = ESCAPE_SEQUENCE.sub("", said[answered:])
        for prompt, answer_now in [(r"repeat[^\n]*: $", answer), *answers.items(), *ANSWERS.items()]:
            if re.search(prompt, unanswered, re.IGNORECASE):
                # A program discards what was typed before it turned the echo off.
                time.sleep(1)
                answer = answer_now
                os.write(terminal, f"{answer}\n".encode())
                answered = len(said)
                break
    os.close(terminal)
    # Progress bars redraw themselves many times.
    said = re.sub(r"(?m)^.*\r(?!$)|^.*Copying .*\n", "", ESCAPE_SEQUENCE.sub("", said)).replace("\r", "")
    print(said, flush=True)
    require(os.waitpid(child, 0)[1] == 0, "The command has failed.")
    return said
