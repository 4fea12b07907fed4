"""A reader of kafkalite's stores, written from docs/format.md alone: it shares no code with kafkalite.

`read(path)` returns {(topic, partition): [(offset, timestamp_ms, key, value, headers), …]}. That page explains the
terms and the numbers. The code is compact, because a test limits its length to show that the format is simple.
"""

import struct
from collections import namedtuple
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any

import msgpack
import xxhash
import zstandard

hash64 = xxhash.xxh3_64_intdigest
BATCH_KIND, END_KIND, COMMIT, RELOCATED, MUST_UNDERSTAND = 1, 2, 1, 2, 128
LOG_APPEND_TIME, CONTROL, NATIVE, ZSTD = 8, 32, 107, 4
UNKNOWN = 2**32  # The segment number of a range without a header. It is higher than any real one.
Boundary = tuple[int, int]  # A position (segment number << 32 | byte), and the chain of checksums there.


class Damaged(Exception): ...  # noqa: N818


# `first`, `previous` and `end` are boundaries. Frames begin at `first`, which is (0, 0) without a valid header.
Segment = namedtuple("Segment", "data number first previous is_linked")  # noqa: PYI024  (half the lines)
Frame = namedtuple("Frame", "kind flags log_id durable previous batch end")  # noqa: PYI024


def parse_superblock(data: bytes) -> dict[str, Any]:
    halves = []
    for half in (data[:4096], data[4096:8192]):
        if half[:8] == b"kafkalit" and struct.pack(">Q", hash64(half[:4088])) == half[4088:]:
            version, state, number, store_id, era, tail, chain = struct.unpack_from(">8xHB5xQ16s56xQQQ", half)
            if version != 2:
                raise Damaged(f"format {version}")
            halves.append((number, {"id": store_id, "era": era, "clean_end": (tail, chain) if state == 2 else None}))

    if not halves:
        raise Damaged("no half of the superblock is valid")
    return max(halves, key=lambda half: half[0])[1]


def parse_segment(data: bytes, start: int, store_id: bytes) -> Segment | None:
    header = data[start : start + 96]
    if header[:8] not in (b"klsegmnt", b"klvacant") or len(header) < 96:
        return None
    owner, number, size, predecessor, chain, checksum = struct.unpack_from(">12x16sII12xQQQ", header)
    if hash64(header[:64]) != checksum or owner != store_id:
        return None

    if header[:8] == b"klvacant":  # A placeholder marks a range without a segment.
        return Segment(data[start : start + size], number, (0, 0), (0, 0), is_linked=False)
    if start + size > len(data):
        raise Damaged(f"segment {number} is short")

    is_linked = hash64(header[72:88], checksum) == int.from_bytes(header[88:])
    previous = struct.unpack(">QQ", header[72:88]) if is_linked else (predecessor, chain)
    return Segment(data[start : start + size], number, (number << 32 | 96, checksum), previous, is_linked)


def find_ranges(path: Path, store_id: bytes) -> Iterator[Segment]:
    """Yield all segments, and also the files and ranges that have no valid segment header."""
    for file in path.glob("*.segment"):
        data = file.read_bytes()
        file_segment = parse_segment(data, 0, store_id) or Segment(data, int(file.stem), (0, 0), (0, 0), False)
        assert file_segment.number == int(file.stem)
        yield file_segment

    data = b"" if path.is_dir() else path.read_bytes()
    start = gap_start = 8192
    numbers = [0]
    gaps = []
    while start < len(data):
        if segment := parse_segment(data, start, store_id):
            yield segment
            if segment.first[0] and segment.number in numbers:
                raise Damaged(f"two segments {segment.number}")
            numbers += [segment.number] if segment.first[0] else []
            gaps.append(data[gap_start:start])
            gap_start = start + len(segment.data)
        start = gap_start if segment else start + 4096
    yield from (Segment(gap, UNKNOWN, (0, 0), (0, 0), is_linked=False) for gap in [*gaps, data[gap_start:]])


def parse_frame(data: bytes, start: int, number: int) -> Frame | None:
    if data[start : start + 4] != b"klfr" or start + 40 > len(data):
        return None
    kind, flags, log_id, length, durable, previous, chain = struct.unpack_from(">4xBB2xIIQQQ", data, start)
    batch = data[start + 40 : start + 40 + length]

    digest = hash64(batch[61:], hash64(batch[21:61])) if length else 0
    prefix = batch[:21] if length else bytes(21)
    trailer = struct.pack(">QQ", digest, number << 32 | start)
    if len(batch) != length or hash64(data[start : start + 32] + prefix + trailer) != chain:
        return None

    if kind not in (BATCH_KIND, END_KIND) and flags & MUST_UNDERSTAND:
        raise Damaged(f"a frame of kind {kind}")
    return Frame(kind, flags, log_id, durable, previous, batch, (number << 32 | (start + 47 + length) // 8 * 8, chain))


def follow_chain(segment: Segment) -> Iterator[Frame]:
    position, chain = segment.first
    while (frame := parse_frame(segment.data, position & 0xFFFFFFFF, segment.number)) and frame.previous == chain:
        yield frame
        if frame.kind == END_KIND:
            return
        position, chain = frame.end


def find_path(segments: dict[int, Segment], era_segment: int) -> list[Segment]:
    for newest in sorted(segments, reverse=True):
        path = [segments[newest]]
        while (boundary := path[0].previous)[0]:
            older = segments.get(boundary[0] >> 32)
            if not older or not (boundary == older.first or boundary in (frame.end for frame in follow_chain(older))):
                break
            path.insert(0, older)
        else:  # The path leads back to position 0.
            skips = [range((segment.previous[0] >> 32) + 1, segment.number) for segment in path if segment.is_linked]
            has_era = era_segment in [segment.number for segment in path] or any(era_segment in skip for skip in skips)
            if not has_era or any(segment.is_linked for segment in segments.values() if segment.number > newest):
                break
            return path
    raise Damaged("segments are missing")


def committed_frames(path: list[Segment], ranges: list[Segment], clean_end: Boundary | None) -> Iterator[Frame]:
    ends = [*(segment.previous for segment in path[1:]), clean_end]
    for segment, end in zip(path, ends, strict=True):
        boundary = segment.first
        commit = []
        for frame in follow_chain(segment):
            if boundary == end:
                break
            boundary = frame.end
            commit.append(frame)
            if frame.flags & COMMIT:
                yield from commit
                commit.clear()
        if end and boundary != end:
            raise Damaged(f"followed to {boundary}, not to {end}")

    # A journal without a clean end ends with its chain, unless a later frame attests that more than that was on disk.
    for segment in [] if clean_end else [path[-1], *(later for later in ranges if later.number > path[-1].number)]:
        for start in range(boundary[0] & 0xFFFFFFFF if segment is path[-1] else 96, len(segment.data), 8):
            has_magic = segment.data[start : start + 4] == b"klfr"
            if has_magic and (segment.number == UNKNOWN or parse_frame(segment.data, start, segment.number)):
                durable = int.from_bytes(segment.data[start + 16 : start + 24])
                if durable > boundary[0]:
                    raise Damaged(f"{durable} was on disk, followed to {boundary[0]}")


def kafka_records(data: bytes, count: int) -> Iterator[tuple[Any, ...]]:
    stream = BytesIO(data)

    def varint() -> int:
        number = shift = 0
        while (byte := stream.read(1)[0]) > 127:
            number |= (byte & 127) << shift
            shift += 7
        number |= byte << shift
        return (number >> 1) ^ -(number & 1)  # This undoes the zigzag encoding of the sign.

    def blob() -> bytes | None:
        return None if (size := varint()) < 0 else stream.read(size)

    for _ in range(count):
        _length, _attributes = varint(), stream.read(1)
        timestamp, offset, key, value = varint(), varint(), blob(), blob()
        yield offset, timestamp, key, value, tuple([((blob() or b"").decode(), blob()) for _ in range(varint())])


def native_records(data: bytes, count: int) -> Iterator[tuple[Any, ...]]:
    values, keys, timestamps, headers, offsets = msgpack.unpackb(data)
    nulls = [None] * count
    columns = offsets or range(count), timestamps or [0] * count, keys or nulls, values, headers or nulls
    for *rest, pairs in zip(*columns, strict=True):
        yield *rest, tuple((name, content) for name, content in pairs or ())


def records(batch: bytes, max_unstated_size: int = 0) -> Iterator[tuple[Any, ...]]:
    base_offset, magic, attributes, base_time, max_time, count = struct.unpack_from(">q8xb4xh4xqq14xi", batch)
    if attributes & CONTROL:
        return
    data = zstandard.decompress(batch[61:], max_unstated_size) if attributes & 7 == ZSTD else batch[61:]
    for offset_delta, time_delta, *rest in (native_records if magic == NATIVE else kafka_records)(data, count):
        yield base_offset + offset_delta, max_time if attributes & LOG_APPEND_TIME else base_time + time_delta, *rest


def read(path: Path) -> dict[tuple[str, int], list[tuple[Any, ...]]]:
    superblock = parse_superblock((path / "superblock" if path.is_dir() else path).read_bytes()[:8192])
    last_number = superblock["clean_end"][0] >> 32 if superblock["clean_end"] else UNKNOWN
    ranges = list(find_ranges(path, superblock["id"]))
    segments = {segment.number: segment for segment in ranges if segment.first[0] and segment.number <= last_number}

    logs: dict[int, list[tuple[Any, ...]]] = {}
    for frame in committed_frames(find_path(segments, superblock["era"]), ranges, superblock["clean_end"]):
        if frame.kind == BATCH_KIND:
            log = logs.setdefault(frame.log_id, [])
            if frame.flags & RELOCATED:  # The cleaner's copy replaces all records in its range of offsets.
                base_offset, last_delta = struct.unpack_from(">q15xi", frame.batch)
                log[:] = [record for record in log if not base_offset <= record[0] <= base_offset + last_delta]
            log.extend(records(frame.batch))
    logs = {log_id: sorted(log, key=lambda record: record[0]) for log_id, log in logs.items()}

    entries = [(msgpack.unpackb(key, use_list=False), value, offset) for offset, _, key, value, _ in logs.get(0, [])]
    catalog_starts = [0] + [msgpack.unpackb(value)[0] for key, value, _ in entries if key == ("log_start", 0)]
    catalog = {key: value for key, value, offset in entries if offset >= catalog_starts[-1]}

    partitions = {}
    for key, value in catalog.items():
        if key[0] == "topic" and value is not None:
            log_ids = [first + index for first, count in msgpack.unpackb(value)["logs"] for index in range(count)]
            for partition, log_id in enumerate(log_ids):
                start, _ = msgpack.unpackb(catalog.get(("log_start", log_id)) or msgpack.packb([0, 0]))
                partitions[key[1], partition] = [record for record in logs.get(log_id, []) if record[0] >= start]
    return partitions
