"""Compiles a struct's table into a function that reads it.

The function reads `raw` from the index `at`, sets the fields of `value`, and returns the index after them. Adjacent
fields of fixed size are unpacked by one call: they wait in `_fixed` until something of variable size follows. The first
byte of a varint is such a field too, since most varints have only one.

In the generated code, `end` is the size of `raw`, and `left` is the number of items that may still be read. A `target`
is the source text of the variable or attribute that receives a value, and a `code` is a format character of `struct`.

Reading trusts nothing. Bytes that are not a valid message raise `ValueError`, `IndexError` or `struct.error`. A length
is compared with the bytes that remain before anything is allocated. Small items grow when they become objects, so their
number is limited too: the caller passes the limit, and tagged fields count as items.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from struct import Struct as Layout
from struct import calcsize, unpack_from
from typing import Final, NoReturn

from kafkalite.formats.codec.encoder import MAX_STRING_SIZE
from kafkalite.formats.codec.fields import Array, Blob, Chunks, FieldSpec, Fixed, Struct, Table, Text, Type, fields_of
from kafkalite.formats.codec.source import SourceBuilder

MAX_VARINT_SIZE: Final = 5
MAX_ITEMS: Final = 1 << 21
"""Items in all arrays of one message, by default. A struct of two bytes on the wire takes a hundred in memory."""

Decoder = Callable[[Struct, bytes | memoryview, int, int], tuple[int, int]]
"""Takes the value, the bytes, a position and the item limit. Returns the end and the number of items read."""


def compile_decoder(struct: type[Struct], version: int, is_flexible: bool) -> Decoder:
    """Return a function that reads a struct in this version."""
    source = _Decoding(version, is_flexible)
    source.line("end = len(raw); left = limit")
    source.take_struct(fields_of(struct), "value")
    source.unpack()
    source.line("return at, limit - left")
    return source.function("decode(value, raw, at, limit)", f"decode {struct.__name__} {version}")


class _Decoding(SourceBuilder):
    """Emits the body of a decoder. Each `take` method emits the code that reads one value into a target."""

    def __init__(self, version: int, is_flexible: bool) -> None:
        super().__init__(
            # These are the global names of the generated code.
            unpack_from=unpack_from,
            varint=varint,
            skip=_skip_tagged,
            new=object.__new__,
            bad=_refuse,
            many=_too_many,
        )
        self.version = version
        self.is_flexible = is_flexible
        self._fixed: list[tuple[str, str]] = []
        """The code and the target of each pending field. A target has no value until `unpack` is called."""

    def unpack(self) -> None:
        """Read the pending fixed-size fields."""
        if [code for code, _ in self._fixed] == ["B"]:
            self.line(f"{self._fixed.pop()[1]} = raw[at]; at += 1")
        elif self._fixed:
            layout = Layout(">" + "".join(code for code, _ in self._fixed))
            targets = ", ".join(target for _, target in self._fixed)
            self.line(f"{targets}, = {self.constant(layout.unpack_from)}(raw, at); at += {layout.size}")
            self._fixed.clear()

    def take_struct(self, fields: Sequence[FieldSpec], value: str) -> None:
        present = [field for field in fields if self.version in field.versions]
        for field in present:
            if field.tag is None:
                self.take(field.type, f"{value}.{field.name}", is_nullable=self.version in field.nullable)
        if self.is_flexible:
            self._take_tagged([field for field in present if field.tag is not None], value)

    def take(self, kind: Type, target: str, *, is_nullable: bool = False) -> None:
        match kind:
            case Fixed(code):
                self._fixed.append((code, target))
            case Text(is_always_fixed):
                is_flexible = self.is_flexible and not is_always_fixed
                self._take_bytes(target, "str(raw[at:{0}], 'utf-8')", is_nullable, is_flexible, MAX_STRING_SIZE)
            case Blob(is_view):
                content = "memoryview(raw)[at:{0}]" if is_view else "bytes(raw[at:{0}])"
                self._take_bytes(target, content, is_nullable, self.is_flexible)
            case Chunks():
                self._take_bytes(target, "(memoryview(raw)[at:{0}],)", is_nullable, self.is_flexible)
            case Array(item):
                self._take_array(item, target, is_nullable)
            case Table():
                self._take_table(kind, target, is_nullable)
            case _:
                self._take_nested(kind, target, is_nullable)

    def _take_length(self, is_flexible: bool, code: str = "i") -> str:
        """Emit the code that reads a length, which is -1 for null. Return the name of its variable."""
        length = self.name()
        self._fixed.append(("B" if is_flexible else code, length))
        self.unpack()
        if is_flexible:
            self.line(f"if {length} > 127: {length}, at = varint(raw, at - 1)")
            self.line(f"{length} -= 1")
        return length

    def _take_bytes(
        self, target: str, content: str, is_nullable: bool, is_flexible: bool, limit: int | None = None
    ) -> None:
        """Emit the code that reads a length and its bytes. `content` converts them, given their end as `{0}`."""
        length = self._take_length(is_flexible, "h" if limit else "i")
        end = self.name()
        self.line(f"{end} = at + {length}")
        keyword = self._take_null(length, target, is_nullable)
        is_long = f" or {length} > {limit}" if limit else ""
        self.line(f"{keyword} {length} < 0 or {end} > end{is_long}: bad({length}, at, end)")
        self.line(f"else: {target} = {content.format(end)}; at = {end}")

    def _take_null(self, length: str, target: str, is_nullable: bool) -> str:
        """Emit the branch for null, if that is allowed. Return the keyword that starts the next branch."""
        if not is_nullable:
            return "if"
        self.line(f"if {length} == -1: {target} = None")
        return "elif"

    def _take_count(self, target: str, is_nullable: bool, size: int = 1) -> str:
        """Emit the code that reads how many items an array has, each of at least `size` bytes.

        The code that reads the items must follow in an `else`.
        """
        count = self._take_length(self.is_flexible)
        keyword = self._take_null(count, target, is_nullable)
        self.line(f"{keyword} {count} < 0 or {count} * {size} > end - at: bad({count}, at, end)")
        self.line(f"elif {count} > left: many({count}, at, limit)")
        return count

    @contextmanager
    def _items(self, target: str, is_nullable: bool, empty: str, whole: str) -> Iterator[str]:
        """Emit a loop; the code emitted inside the block reads one item into the yielded collection."""
        count = self._take_count(target, is_nullable)
        items = self.name()
        with self.block("else:"):
            self.line(f"left -= {count}; {items} = {empty}")
            with self.block(f"for _ in range({count}):"):
                yield items
            self.line(f"{target} = {whole.format(items)}")

    def _take_array(self, item: Type, target: str, is_nullable: bool) -> None:
        """Emit the code that reads an array into a tuple. An array of numbers is unpacked by one call."""
        if isinstance(item, Fixed) and item.is_number:
            size = calcsize(">" + item.code)
            count = self._take_count(target, is_nullable, size)
            with self.block("else:"):
                self.line(f"{target} = unpack_from(f'>{{{count}}}{item.code}', raw, at)")
                self.line(f"at += {size} * {count}; left -= {count}")
            return

        element = self.name()
        with self._items(target, is_nullable, "[]", "tuple({0})") as items:
            self.take(item, element)
            self.unpack()
            self.line(f"{items}.append({element})")

    def _take_table(self, table: Table, target: str, is_nullable: bool) -> None:
        """Emit the code that reads an array of key-value structs into a dict, and rejects a repeated key."""
        key = self.name()
        content = self.name()
        with self._items(target, is_nullable, "{}", "{0}") as entries:
            self.take(table.key, key)
            self.take(table.value, content)
            if self.is_flexible:
                self._take_tagged((), "")
            self.unpack()
            self.line(f"if {key} in {entries}: raise ValueError(f'a key comes twice in the array before byte {{at}}')")
            self.line(f"{entries}[{key}] = {content}")

    def _take_nested(self, struct: type[Struct], target: str, is_nullable: bool) -> None:
        """Emit the code that reads a struct. A nullable one starts with a byte that is negative for null."""
        if is_nullable:
            mark = self.name()
            self._fixed.append(("b", mark))
            self.unpack()
            self.line(f"if {mark} < 0: {target} = None")
            with self.block("else:"):
                self._take_nested(struct, target, is_nullable=False)
                self.unpack()
            return

        inner = self.name()
        # The constructor is skipped. A field that this version lacks gets its default from the class.
        self.line(f"{inner} = {target} = new({self.constant(struct)})")
        self.take_struct(fields_of(struct), inner)

    def _take_tagged(self, fields: Sequence[FieldSpec], value: str) -> None:
        """Emit the code that reads the tagged fields of the struct `value`, and skips those not in `fields`.

        On the wire, a count is followed by the tag, the size and the content of each field.
        """
        count = self.name()
        self._fixed.append(("B", count))
        self.unpack()

        tag = self.name()
        end = self.name()
        with self.block(f"if {count}:"):
            self.line(f"{count}, at = varint(raw, at - 1); left -= {count}")
            self.line(f"if left < 0: many({count}, at, limit)")
            if not fields:
                self.line(f"at = skip(raw, at, end, {count})")
                return
            with self.block(f"for _ in range({count}):"):
                self.line(f"{tag}, at = varint(raw, at); {end}, at = varint(raw, at); {end} += at")
                self.line(f"if {end} > end: bad({end} - at, at, end)")
                for field in fields:
                    with self.block(f"if {tag} == {field.tag}:"):
                        self.take(field.type, f"{value}.{field.name}", is_nullable=self.version in field.nullable)
                        self.unpack()
                        self.line(f"if at != {end}: bad({end} - at, at, end)")
                self.line(f"at = {end}")


def varint(raw: bytes | memoryview, at: int) -> tuple[int, int]:
    """Return an unsigned varint of 32 bits, and the position after it; `ValueError` if it is longer."""
    value = 0
    for shift in range(0, 7 * MAX_VARINT_SIZE, 7):
        byte = raw[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
    raise ValueError(f"the varint that ends at byte {at} has more than {MAX_VARINT_SIZE} bytes")


def _skip_tagged(raw: bytes | memoryview, at: int, end: int, count: int) -> int:
    """Skip fields that this version does not know."""
    for _ in range(count):
        _, at = varint(raw, at)
        size, at = varint(raw, at)
        at += size
        if at > end:
            _refuse(size, at - size, end)
    return at


def _refuse(length: int, at: int, end: int) -> NoReturn:
    if length == -1:
        raise ValueError(f"null before byte {at}, in a field that is never null")
    raise ValueError(f"the length {length} before byte {at} does not fit: {end - at} bytes follow")


def _too_many(count: int, at: int, limit: int) -> NoReturn:
    raise ValueError(
        f"the length {count} before byte {at} is too large: arrays and tagged fields together may have {limit} items"
    )
