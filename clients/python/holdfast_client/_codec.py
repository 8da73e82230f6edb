"""Encodes and decodes protocol types. Each codec is derived from the annotations of a message's fields.

A `NamedTuple` is its fields in order, `T | None` is a presence byte and the value if present, a `Sequence` is a count and its
items, and an `IntEnum` is one byte. Any other union is the index of the member type followed by the value. A message class
therefore mirrors its row in docs/reference/protocol.md. Lengths are checked against the remaining bytes before anything is
allocated.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin, get_type_hints

new_record: Callable[[Any, tuple[Any, ...]], Any] = tuple.__new__
"""Creates a `NamedTuple` from all its fields, without the cost of calling its constructor."""


class Malformed(ValueError):
    """The bytes are not a valid message."""


class Reader:
    """A cursor over the bytes of a message body."""

    __slots__ = ("_at", "_body")

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._at = 0

    def remaining(self) -> int:
        return len(self._body) - self._at

    def take(self, count: int) -> bytes:
        if count > self.remaining():
            raise Malformed(f"truncated message: the field at offset {self._at} needs {count} bytes, but {self.remaining()} remain")
        self._at += count
        return self._body[self._at - count : self._at]

    def take_number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "little")


class Codec(NamedTuple):
    """The encoder and decoder of one type."""

    write: Callable[[bytearray, Any], None]
    read: Callable[[Reader], Any]


def _integer(size: int, *, signed: bool = False) -> Codec:
    def write(out: bytearray, value: int) -> None:
        try:
            out += value.to_bytes(size, "little", signed=signed)
        except OverflowError:
            raise ValueError(f"{value} does not fit in {'a signed' if signed else 'an unsigned'} {size * 8}-bit integer") from None

    def read(reader: Reader) -> int:
        return int.from_bytes(reader.take(size), "little", signed=signed)

    return Codec(write, read)


u8 = Annotated[int, _integer(1)]
u16 = Annotated[int, _integer(2)]
u32 = Annotated[int, _integer(4)]
u64 = Annotated[int, _integer(8)]
u128 = Annotated[int, _integer(16)]
i64 = Annotated[int, _integer(8, signed=True)]


def to_bytes(given: str | bytes) -> bytes:
    """Converts a key, value or name to bytes. A `str` is encoded as UTF-8."""
    if type(given) is bytes:
        return given
    if isinstance(given, str):
        return given.encode()
    if isinstance(given, (bytes, bytearray, memoryview)):
        return bytes(given)
    raise TypeError(f"keys, values and names must be bytes or str, not {type(given).__name__}")


def _write_bytes(out: bytearray, value: str | bytes) -> None:
    value = to_bytes(value)
    out += len(value).to_bytes(4, "little")
    out += value


def _read_bytes(reader: Reader) -> bytes:
    return reader.take(reader.take_number(4))


def _read_text(reader: Reader) -> str:
    try:
        return _read_bytes(reader).decode()
    except UnicodeDecodeError as error:
        raise Malformed(f"a string field is not valid UTF-8: {error}") from None


Text = Annotated[str | bytes, Codec(_write_bytes, _read_bytes)]
"""A byte string; a `str` is encoded as UTF-8."""


def _read_bool(reader: Reader) -> bool:
    byte = reader.take_number(1)
    if byte > 1:
        raise Malformed(f"invalid boolean value {byte}; expected 0 or 1")
    return byte == 1


_CODECS: dict[Any, Codec] = {
    bytes: Codec(_write_bytes, _read_bytes),
    str: Codec(_write_bytes, _read_text),
    bool: Codec(lambda out, value: out.append(value), _read_bool),
}


def _optional(inner: Codec) -> Codec:
    def write(out: bytearray, value: Any) -> None:
        out.append(value is not None)
        if value is not None:
            inner.write(out, value)

    return Codec(write, lambda reader: inner.read(reader) if _read_bool(reader) else None)


def list_of(inner: Codec) -> Codec:
    def write(out: bytearray, values: Sequence[Any]) -> None:
        out += len(values).to_bytes(4, "little")
        for value in values:
            inner.write(out, value)

    # Every item takes at least one byte. With a bogus item count, decoding therefore fails before it can exhaust memory.
    return Codec(write, lambda reader: tuple(inner.read(reader) for _ in range(reader.take_number(4))))


def _enumeration(names: type[IntEnum]) -> Codec:
    def read(reader: Reader) -> IntEnum:
        byte = reader.take_number(1)
        try:
            return names(byte)
        except ValueError:
            raise Malformed(f"invalid {names.__name__} value {byte}") from None

    return Codec(lambda out, value: out.append(value), read)


def one_of(members: Mapping[int, type]) -> Codec:
    """The codec of a union, from the tag of each member."""
    tags = {member: tag for tag, member in members.items()}

    def write(out: bytearray, value: Any) -> None:
        if type(value) not in tags:
            raise ValueError(f"expected one of {', '.join(member.__name__ for member in tags)}, not {type(value).__name__}")
        out.append(tags[type(value)])
        codec_of(type(value)).write(out, value)

    def read(reader: Reader) -> Any:
        byte = reader.take_number(1)
        if byte not in members:
            raise Malformed(f"invalid tag {byte}; expected the tag of one of {', '.join(member.__name__ for member in tags)}")
        return codec_of(members[byte]).read(reader)

    return Codec(write, read)


def record_of(record: Any, **replaced: Codec) -> Codec:
    """The codec of a `NamedTuple`. `replaced` has the codecs of fields that an older message encodes differently."""
    fields: list[Codec] | None = None

    def codecs() -> list[Codec]:
        # Derive the field codecs on first use, because transaction operations are recursive types. Threads may race here, so assign
        # the whole list instead of extending it.
        nonlocal fields
        if fields is None:
            fields = [replaced.get(name) or codec_of(hint) for name, hint in get_type_hints(record, include_extras=True).items()]
        return fields

    def write(out: bytearray, value: Any) -> None:
        for codec, field in zip(codecs(), value):
            codec.write(out, field)

    return Codec(write, lambda reader: record._make([codec.read(reader) for codec in codecs()]))


def read_extensions(reader: Reader) -> dict[int, bytes]:
    """Reads the extensions at the end of a message, by tag."""
    extensions = {}
    while reader.remaining():
        tag = reader.take_number(2)
        extensions[tag] = _read_bytes(reader)
    return extensions


def number_extension(tag: int) -> Codec:
    """The codec of a last field that is an optional `u64` in the extension `tag`. It skips all other extensions."""

    def write(out: bytearray, value: int | None) -> None:
        if value is not None:
            out += tag.to_bytes(2, "little")
            _write_bytes(out, value.to_bytes(8, "little"))

    def read(reader: Reader) -> int | None:
        data = read_extensions(reader).get(tag)
        if data is not None and len(data) != 8:
            raise Malformed(f"extension {tag} has {len(data)} bytes; expected 8")
        return None if data is None else int.from_bytes(data, "little")

    return Codec(write, read)


def codec_of(hint: Any) -> Codec:
    """Returns the cached codec for a type annotation."""
    if hint not in _CODECS:
        _CODECS[hint] = _derive(hint)
    return _CODECS[hint]


def _derive(hint: Any) -> Codec:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        found: Codec = arguments[1]
        return found
    if origin is Sequence:
        return list_of(codec_of(arguments[0]))
    if origin is Union:
        return _optional(codec_of(arguments[0])) if arguments[1] is type(None) else one_of(dict(enumerate(arguments)))
    return _enumeration(hint) if issubclass(hint, IntEnum) else record_of(hint)
