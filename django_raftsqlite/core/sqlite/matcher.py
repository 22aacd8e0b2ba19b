"""The helper process of :mod:`.determinism.patterns`, which runs one search after another until its input ends.

The script runs standalone, without this package. A timer signal kills the process when a search takes too long,
because :mod:`re` cannot be interrupted in any other way.
"""

import re
import signal
import struct
import sys
from array import array

REQUEST = struct.Struct(">dQQQ")
"""The header of a request: the timeout in seconds, the most matches whose positions are wanted, and the sizes of the
pattern and the text that follow in UTF-8."""
SIZE = struct.Struct(">Q")
FOUND = b"1"
MISSING = b"0"
INVALID = b"e"


def spans(pattern: str, text: str, most: int) -> "array[int]":
    """Return the start and end of each of the first ``most`` matches, each followed by those of its groups.

    After an empty match, the search goes on at the next character, as in PostgreSQL.
    """
    search = re.compile(pattern).search
    found = array("q")
    position = 0
    while most and position <= len(text) and (match := search(text, position)):
        for span in match.regs:
            found.extend(span)
        position = max(match.end(), match.start() + 1)
        most -= 1
    return found


def _answer(pattern: str, text: str, most: int) -> bytes:
    if not most:
        return FOUND if re.search(pattern, text) else MISSING
    positions = spans(pattern, text, most).tobytes()
    return FOUND + SIZE.pack(len(positions)) + positions if positions else MISSING


def main() -> None:
    """Run each search requested on stdin, and write one byte to stdout: FOUND, MISSING or INVALID.

    If positions are wanted, their SIZE and their bytes follow FOUND.
    """
    sys.setrecursionlimit(1_000_000)  # allow deeply nested patterns
    read = sys.stdin.buffer.read
    write = sys.stdout.buffer
    while len(head := read(REQUEST.size)) == REQUEST.size:
        limit, most, *sizes = REQUEST.unpack(head)
        pattern, text = (read(size).decode(errors="surrogatepass") for size in sizes)
        signal.setitimer(signal.ITIMER_REAL, limit)
        try:
            answer = _answer(pattern, text, most)
        except re.error:
            answer = INVALID
        signal.setitimer(signal.ITIMER_REAL, 0)
        write.write(answer)
        write.flush()


if __name__ == "__main__":
    main()
