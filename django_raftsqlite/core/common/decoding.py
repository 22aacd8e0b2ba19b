"""The text of a file that a user wrote. It is UTF-8, with or without a byte-order mark; nothing is guessed."""


class NotUtf8(ValueError):
    """Some bytes are not text in UTF-8. The message follows the file's name, and quotes none of its content."""


def decode(data: bytes) -> str:
    """Return the text of a file. Raises NotUtf8."""
    if b"\0" in data:  # UTF-16 without a byte-order mark can be valid UTF-8
        raise NotUtf8("it is not text in UTF-8, since it has null bytes, as UTF-16 does. Save it as UTF-8")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
    raise NotUtf8(f"it is not text in UTF-8, since line {line} has another encoding. Save it as UTF-8")
