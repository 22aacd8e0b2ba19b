"""Users' files are UTF-8."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.common.decoding import NotUtf8, decode


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_byte_order_mark_is_no_part_of_the_text(encoding: str) -> None:
    assert decode("Zoë\r\n".encode(encoding)) == "Zoë\r\n"


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        *(("s3cret".encode(encoding), "null bytes") for encoding in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")),
        ("s3cret\né".encode("cp1252"), "line 2"),
        (b"\xef\xbb\xbfs3cret\n\n\xe9", "line 3"),
    ],
)
def test_another_encoding_is_refused_with_its_cause_and_without_the_content(data: bytes, cause: str) -> None:
    with pytest.raises(NotUtf8, match=f"{cause}.*Save it as UTF-8") as caught:
        decode(data)
    assert "s3cret" not in str(caught.value) and caught.value.__context__ is None
