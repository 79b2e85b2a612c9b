"""Types commands with `synod lock` into an interactive shell. $LOCK is the command line up to `--`."""
import os
import pty
import select
import shlex
import signal

shell, terminal = pty.fork()
if shell == 0:
    for number in signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU:
        signal.signal(number, signal.SIG_DFL)
    os.execvp("env", ["env", "PS1=prompt>", "HISTFILE=", "LC_ALL=C", "bash", "--norc", "--noediting", "-i"])
unread = ""


def enter(keys, *expected):
    global unread
    os.write(terminal, keys.encode())
    for text in expected:
        while text not in unread:
            assert select.select([terminal], [], [], 120)[0], f"after {keys!r}, no {text!r} in {unread!r}"
            unread += os.read(terminal, 4096).decode()
        unread = unread.split(text, 1)[1]


ASK = "$LOCK sh -c 'echo ready; read a; echo got $a; read a; echo got $a'"
enter("", "prompt>")
enter("stty -echo\n", "prompt>")

# Input, Ctrl-Z and `fg`: alone, in a pipeline, and in a script.
for line in ASK, ASK + " | cat", "sh -c " + shlex.quote(ASK + "; true"):
    enter(line + "\n", "ready")
    enter("one\n", "got one")
    enter("\x1a", "Stopped", "prompt>")
    enter("fg\ntwo\n", "got two", "prompt>")

# A job in the background waits for the terminal.
enter(ASK + " & wait $!\n", "prompt>")
enter("fg\none\ntwo\n", "got one", "got two", "prompt>")

# A script gets the terminal back, and Ctrl-C ends it too.
enter("sh -c '$LOCK true; echo ready; read a; echo got $a'\n", "ready")
enter("three\n", "got three", "prompt>")
enter("sh -c " + shlex.quote("trap 'echo interrupted' INT; " + ASK) + "\n", "ready")
enter("\x03", "interrupted", "prompt>")

# A shell below the lock has job control of its own.
enter("PS1='inner>' $LOCK bash --norc --noediting -i\n", "inner>")
enter("sh -c 'echo ready; read a'\n", "ready")
enter("\x03", "inner>")
enter("exit 7\n", "prompt>")
enter("echo code $?\n", "code 7", "prompt>")

# Without a shell that could continue the job, Ctrl-Z does not suspend it.
enter("exec " + ASK + "\n", "ready")
enter("\x1a")
enter("four\n", "got four")
enter("five\n", "got five")
assert os.waitpid(shell, 0)[1] == 0
