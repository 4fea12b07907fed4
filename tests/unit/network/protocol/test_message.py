"""The codec: invalid bytes and values, and zero-copy records."""

import tracemalloc
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kafkalite.errors import ConfigError, InvalidRequestError
from kafkalite.formats.codec.decoder import MAX_ITEMS
from kafkalite.formats.codec.encoder import MAX_STRING_SIZE, put_varint
from kafkalite.formats.codec.message import decode, encode
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.fetch import FETCH, FetchableTopicResponse, FetchResponse, PartitionData
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from kafkalite.network.protocol.apis.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from tests.kit.messages import generated

VERSIONS = [(api, version) for api in APIS.values() for version in (api.first, api.last)]


def answer(api: Any, raw: bytes, version: int) -> Any:
    """The request, None for an `InvalidRequestError`; any other error is the test's failure."""
    try:
        return api.decode_request(raw, 0, version)
    except InvalidRequestError:
        return None


@given(st.sampled_from(VERSIONS), st.binary(max_size=100))
def test_random_bytes_are_a_request_or_an_error(which: tuple[Any, int], raw: bytes) -> None:
    answer(which[0], raw, which[1])


@given(st.sampled_from(VERSIONS), st.data())
def test_a_damaged_request_is_another_one_or_an_error(which: tuple[Any, int], data: st.DataObject) -> None:
    api, version = which
    message = next(iter(generated(api.request, version)))
    raw = bytearray(b"".join(encode(message, version, is_flexible=version >= api.flexible)) or b"\0")
    for _ in range(data.draw(st.integers(1, 3))):
        raw[data.draw(st.integers(0, len(raw) - 1))] = data.draw(st.sampled_from([0, 1, 0x7F, 0x80, 0xFF]))
    answer(api, bytes(raw), version)


@pytest.mark.parametrize(
    ("what", "raw"),
    [
        ("an array longer than the message", "ffffffff0f"),
        ("a varint without end", "ffffffffffff"),
        ("tagged fields without end", "01 01 00 01 ffffffff0f"),
        ("a tagged field longer than the message", "01 01 00 01 01 07 ffffffff0f"),
    ],
)
def test_oversized_length_allocates_nothing(what: str, raw: str) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(InvalidRequestError):
            METADATA.decode_request(bytes.fromhex(raw), 0, 12)
        assert tracemalloc.get_traced_memory()[1] < 2**20, what
    finally:
        tracemalloc.stop()


def test_the_number_of_small_items_is_limited() -> None:
    length = bytearray()
    put_varint(length, MAX_ITEMS + 2)
    with pytest.raises(InvalidRequestError, match=f"length {MAX_ITEMS + 1} .* {MAX_ITEMS} items"):
        METADATA.decode_request(bytes(length) + b"\1" * (2 * MAX_ITEMS), 0, 12)


def test_unknown_tagged_fields_are_skipped() -> None:
    request = MetadataRequest(topics=[MetadataRequestTopic(name="orders")])
    raw = b"".join(encode(request, 12, is_flexible=True))
    assert raw.endswith(b"\0")
    later = raw[:-1] + bytes.fromhex("02 05 02 6161 8f01 00")
    assert METADATA.decode_request(later, 0, 12) == METADATA.decode_request(raw, 0, 12)


@pytest.mark.parametrize("version", [7, 9])
def test_records_are_not_copied_when_a_request_is_read(version: int) -> None:
    partition = PartitionProduceData(index=0, records=b"records" * 1000)
    request = ProduceRequest(acks=1, timeout_ms=1, topic_data=[TopicProduceData(name="t", partition_data=[partition])])
    raw = b"".join(encode(request, version, is_flexible=version >= PRODUCE.flexible))
    read = PRODUCE.decode_request(raw, 0, version).topic_data[0].partition_data[0].records
    assert read.obj is raw
    assert read == partition.records


@pytest.mark.parametrize("version", [4, 12])
def test_records_are_not_copied_when_a_response_is_written(version: int) -> None:
    pieces = [b"first" * 1000, memoryview(b"second" * 1000)]
    partitions = [
        PartitionData(partition_index=number, error_code=0, high_watermark=0, records=records)
        for number, records in enumerate([pieces, [], None, pieces])
    ]
    response = FetchResponse(responses=[FetchableTopicResponse(topic="t", partitions=partitions)])
    chunks = FETCH.encode_response(response, version, 1)
    assert [chunk for chunk in chunks if any(chunk is piece for piece in pieces)] == pieces * 2
    read, _ = decode(FetchResponse, b"".join(chunks), 8 + (version >= 12), version, is_flexible=version >= 12)
    assert [partition.records and b"".join(partition.records) for partition in read.responses[0].partitions] == [
        *(b"".join(pieces), b"", None, b"".join(pieces)),
    ]


@pytest.mark.parametrize("text", ["x" * (MAX_STRING_SIZE + 1), "é" * (MAX_STRING_SIZE // 2 + 1), "\ud800"])
@pytest.mark.parametrize("version", [8, 12])
def test_unencodable_string_is_rejected(text: str, version: int) -> None:
    with pytest.raises(ConfigError):
        encode(MetadataRequest(topics=[MetadataRequestTopic(name=text)]), version, is_flexible=version >= 9)


@pytest.mark.parametrize(
    ("version", "request_"),
    [
        (0, MetadataRequest(topics=None)),
        (9, MetadataRequest(topics=[MetadataRequestTopic(name=None)])),
        (12, MetadataRequest(topics=[MetadataRequestTopic(name="t", topic_id=b"short")])),
        (12, MetadataRequest(topics=[MetadataRequestTopic(name=5)])),
    ],
)
def test_out_of_range_value_is_a_programming_error(version: int, request_: MetadataRequest) -> None:
    with pytest.raises(AssertionError):
        encode(request_, version, is_flexible=version >= 9)


def test_a_misspelled_or_missing_field_is_an_error() -> None:
    for fields in ({}, {"topics": (), "topic": ()}):
        with pytest.raises(TypeError):
            MetadataRequest(**fields)


def test_null_is_refused_in_versions_without_it() -> None:
    null = b"\xff\xff\xff\xff"
    assert METADATA.decode_request(null, 0, 1).topics is None
    with pytest.raises(InvalidRequestError, match="never null"):
        METADATA.decode_request(null, 0, 0)
