"""Compiles a struct's table into a function that writes it.

The function appends to `out`, the last of `chunks`. Adjacent fields of fixed size are packed by one call: they wait
in `_fixed` until something of variable size follows. Pieces of records go into `chunks` as they are, and a new `out`
begins after them.

In the methods here, `value` is the source text of the expression to write, and a `code` is a format character of
`struct`.
"""

from collections.abc import Callable, Sequence
from struct import Struct as Layout
from struct import pack
from typing import Final

from kafkalite.errors import ConfigError
from kafkalite.formats.codec.fields import (
    UUID_SIZE,
    Array,
    Blob,
    Chunks,
    FieldSpec,
    Fixed,
    Struct,
    Table,
    Text,
    Type,
    fields_of,
)
from kafkalite.formats.codec.source import SourceBuilder

MAX_STRING_SIZE: Final = 0x7FFF
"""Bytes of UTF-8; Kafka refuses to read a longer one, in flexible versions too."""

Encoder = Callable[[Struct, list[bytearray | bytes | memoryview]], None]


def compile_encoder(struct: type[Struct], version: int, is_flexible: bool) -> Encoder:
    """Return a function that writes a struct in this version."""
    source = _Encoding(version, is_flexible)
    source.line("out = chunks[-1]")
    source.put_struct(fields_of(struct), "value")
    source.pack()
    return source.function("encode(value, chunks)", f"encode {struct.__name__} {version}")


class _Encoding(SourceBuilder):
    """Emits the body of an encoder. Each `put` method emits the code that writes one value."""

    def __init__(self, version: int, is_flexible: bool) -> None:
        super().__init__(pack=pack, put_varint=put_varint, refuse=_refuse, UUID_SIZE=UUID_SIZE)
        self.version = version
        self.is_flexible = is_flexible
        self._fixed: list[tuple[str, str]] = []
        """The code and the value of each pending field. A pad byte has an empty value."""
        self._out = "out"
        """The name of the buffer that the emitted code appends to. A tagged field has its own."""

    def pack(self) -> None:
        """Write the pending fixed-size fields."""
        if self._fixed:
            layout = Layout(">" + "".join(code for code, _ in self._fixed))
            values = ", ".join(value for _, value in self._fixed if value)
            if values:
                self.line(f"{self._out} += {self.constant(layout.pack)}({values})")
            else:  # there are only pad bytes, which are the same for every message
                self.line(f"{self._out} += {layout.pack()!r}")
            self._fixed.clear()

    def put_struct(self, fields: Sequence[FieldSpec], value: str) -> None:
        present = [field for field in fields if self.version in field.versions]
        for field in present:
            if field.tag is None:
                self.put(field.type, f"{value}.{field.name}", is_nullable=self.version in field.nullable)
        if self.is_flexible:
            self._put_tagged([field for field in present if field.tag is not None], value)

    def put(self, kind: Type, value: str, *, is_nullable: bool = False) -> None:
        match kind:
            case Fixed(code):
                if not kind.is_number:
                    self.line(f"assert len({value}) == UUID_SIZE, 'a UUID has 16 bytes'")
                self._fixed.append((code, value))
            case Text(is_always_fixed):
                self._put_text(value, is_nullable, self.is_flexible and not is_always_fixed)
            case Blob():
                self.line(f"{self._out} += {self._put_length(value, is_nullable)}")
            case Chunks():
                self._put_chunks(value, is_nullable)
            case Array(item):
                self._put_array(item, value, is_nullable)
            case Table():
                self._put_table(kind, value, is_nullable)
            case _:
                self._put_nested(kind, value, is_nullable)

    def _put_text(self, value: str, is_nullable: bool, is_flexible: bool) -> None:
        text, length = self._measure(value, is_nullable, "{0}.encode()")
        self.line(f"if {length} > {MAX_STRING_SIZE}: refuse({text})")
        self._put_measured(length, is_flexible, "h")
        self.line(f"{self._out} += {text}")

    def _put_length(self, value: str, is_nullable: bool, measure: str = "len") -> str:
        """Write the length of a value; return the name of the value, or of an empty one that stands in for null."""
        content, length = self._measure(value, is_nullable, "{0}", measure)
        self._put_measured(length, self.is_flexible, "i")
        return content

    def _measure(self, value: str, is_nullable: bool, converted: str, measure: str = "len") -> tuple[str, str]:
        """Emit the code that converts a value and takes its length, or -1 for null. Return the names of both."""
        content = self.name()
        length = self.name()
        if is_nullable:
            self.line(f"{content} = {value}")
            self.line(f"if {content} is None: {content} = b''; {length} = -1")
            self.line(f"else: {content} = {converted.format(content)}; {length} = {measure}({content})")
        else:
            self.line(f"{content} = {converted.format(value)}; {length} = {measure}({content})")
        return content, length

    def _put_measured(self, length: str, is_flexible: bool, code: str) -> None:
        """Emit the code that writes a length: in a flexible version as a varint of one more, so that null is 0."""
        if is_flexible:
            self.pack()
            self.line(f"if {length} < 127: {self._out}.append({length} + 1)")
            self.line(f"else: put_varint({self._out}, {length} + 1)")
        else:
            self._fixed.append((code, length))
            self.pack()

    def _put_chunks(self, value: str, is_nullable: bool) -> None:
        assert self._out == "out", "records never appear in a tagged field"
        content = self._put_length(value, is_nullable, self.constant(lambda pieces: sum(map(len, pieces))))
        with self.block(f"if {content}:"):
            self.line(f"chunks += {content}; out = bytearray(); chunks.append(out)")

    def _put_array(self, item: Type, value: str, is_nullable: bool) -> None:
        items = self._put_length(value, is_nullable)
        if isinstance(item, Fixed) and item.is_number:
            # Most arrays of numbers have a single item, for which a compiled format is faster.
            pack_single = self.constant(Layout(f">{item.code}").pack)
            self.line(f"if len({items}) == 1: {self._out} += {pack_single}(*{items})")
            self.line(f"elif {items}: {self._out} += pack(f'>{{len({items})}}{item.code}', *{items})")
            return

        element = self.name()
        with self.block(f"for {element} in {items}:"):
            self.put(item, element)
            self.pack()

    def _put_table(self, table: Table, value: str, is_nullable: bool) -> None:
        """Emit the code that writes a dict as an array of key-value structs."""
        entries = self._put_length(value, is_nullable)
        key = self.name()
        content = self.name()
        with self.block(f"for {key}, {content} in {entries}.items() if {entries} else ():"):
            self.put(table.key, key)
            self.put(table.value, content)
            if self.is_flexible:
                self._put_tagged((), "")
            self.pack()

    def _put_nested(self, struct: type[Struct], value: str, is_nullable: bool) -> None:
        """Emit the code that writes a struct. A nullable one starts with a byte: -1 for null, and otherwise 1."""
        inner = self.name()
        self.line(f"{inner} = {value}")
        if is_nullable:
            self.pack()
            self.line(f"if {inner} is None: {self._out}.append(255)")
            with self.block("else:"):
                self._fixed.append(("b", "1"))
                self.put_struct(fields_of(struct), inner)
                self.pack()
        else:
            self.put_struct(fields_of(struct), inner)

    def _put_tagged(self, fields: Sequence[FieldSpec], value: str) -> None:
        """Emit the code that writes a count, and then each tagged field of `value` that differs from its default."""
        if not fields:
            self._fixed.append(("x", ""))  # a pad byte is 0, the number of tagged fields
            return

        self.pack()
        tagged = self.name()
        outer = self._out
        self.line(f"{tagged} = []")
        for field in sorted(fields, key=lambda field: field.tag or 0):
            # A tagged field is preceded by its size, so it is written to a buffer of its own first.
            content = self.name()
            self._out = self.name()
            self.line(f"{content} = {value}.{field.name}")
            with self.block(f"if {self._differs(content, field)}:"):
                self.line(f"{self._out} = bytearray()")
                self.put(field.type, content, is_nullable=self.version in field.nullable)
                self.pack()
                self.line(f"{tagged}.append(({field.tag}, {self._out}))")
        self._out = outer
        self.line(f"if {tagged}: {self.constant(_put_tagged)}({outer}, {tagged})")
        self.line(f"else: {outer}.append(0)")

    def _differs(self, content: str, field: FieldSpec) -> str:
        """Return the source of the condition that a tagged field does not have its default."""
        default = self.constant(field.default)
        if field.default == ():
            return f"{content} is None or len({content})"
        return f"{content} is not {default} and {content} != {default}"


def put_varint(out: bytearray, value: int) -> None:
    """Append an unsigned varint."""
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def _put_tagged(out: bytearray, tagged: list[tuple[int, bytearray]]) -> None:
    put_varint(out, len(tagged))
    for tag, content in tagged:
        put_varint(out, tag)
        put_varint(out, len(content))
        out += content


def _refuse(raw: bytes) -> None:
    raise ConfigError(
        f"the text {raw[:80].decode(errors='replace')!r}… has {len(raw)} bytes in UTF-8, and Kafka's messages hold at"
        f" most {MAX_STRING_SIZE}: shorten it"
    )
