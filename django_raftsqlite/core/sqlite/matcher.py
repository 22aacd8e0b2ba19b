"""The helper process of :mod:`.determinism.patterns`, which runs one search after another until its input ends.

The script runs standalone, without this package. A timer signal kills the process when a search takes too long,
because :mod:`re` cannot be interrupted in any other way.
"""

import re
import signal
import struct
import sys

REQUEST = struct.Struct(">dQQ")
"""The header of a request: the timeout in seconds, and the sizes of the pattern and the text that follow in UTF-8."""
FOUND = b"1"
MISSING = b"0"
INVALID = b"e"


def main() -> None:
    """Run each search requested on stdin, and write one byte to stdout: FOUND, MISSING or INVALID."""
    sys.setrecursionlimit(1_000_000)  # allow deeply nested patterns
    read = sys.stdin.buffer.read
    write = sys.stdout.buffer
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
