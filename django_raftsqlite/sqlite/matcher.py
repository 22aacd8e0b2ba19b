"""The other process of :mod:`.determinism.patterns`: searches one text after the other, until its input ends.

It runs alone, without this package, and is killed when a search takes too long: nothing else can interrupt :mod:`re`.
"""

import re
import signal
import struct
import sys

REQUEST = struct.Struct(">dQQ")
"""Seconds, and the sizes of the pattern and of the text, which follow in UTF-8."""
FOUND, MISSING, INVALID = b"1", b"0", b"e"


def main() -> None:
    """Answer each request with one byte."""
    sys.setrecursionlimit(1_000_000)  # as deep as a pattern goes
    read, write = sys.stdin.buffer.read, sys.stdout.buffer
    while len(head := read(REQUEST.size)) == REQUEST.size:
        limit, *sizes = REQUEST.unpack(head)
        pattern, text = (read(size).decode(errors="surrogatepass") for size in sizes)
        signal.setitimer(signal.ITIMER_REAL, limit)
        try:
            answer = FOUND if re.search(pattern, text) else MISSING
        except re.error:
            answer = INVALID
        signal.setitimer(signal.ITIMER_REAL, 0)
        write.write(answer)
        write.flush()


if __name__ == "__main__":
    main()
