"""Requests and responses with their headers, exchanged with kafka-python."""

import struct

import pytest
from kafka.protocol.metadata import ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, MetadataResponse

from kafkalite.errors import InvalidRequestError
from kafkalite.network.protocol.apis import api_versions, metadata
from kafkalite.network.protocol.request_header import decode_header


@pytest.mark.parametrize(
    ("api", "request_type", "version"),
    [
        *((api_versions.API_VERSIONS, ApiVersionsRequest, version) for version in range(5)),
        *((metadata.METADATA, MetadataRequest, version) for version in (0, 8, 9, 13)),
    ],
)
@pytest.mark.parametrize("client_id", [None, "größe"])
def test_a_request_is_read_with_its_header(api, request_type, version: int, client_id: str | None) -> None:
    request = request_type(version=version)
    request.with_header(correlation_id=-7, client_id=client_id)
    header, at = decode_header(request.encode(header=True))
    assert header.api_key == api.key
    assert header.api_version == version
    assert header.correlation_id == -7
    assert header.client_id == client_id
    assert type(api.decode_request(request.encode(header=True), at, version)) is api.request


@pytest.mark.parametrize("version", range(5))
def test_the_header_of_api_versions_is_never_flexible(version: int) -> None:
    response = api_versions.ApiVersionsResponse(
        error_code=0, api_keys=[api_versions.ApiVersion(api_key=3, min_version=0, max_version=13)]
    )
    frame = b"".join(api_versions.API_VERSIONS.encode_response(response, version, 5))
    assert len(frame) == 4 + struct.unpack_from(">i", frame)[0]
    read = ApiVersionsResponse.decode(frame, version=version, header=True, framed=True)
    assert read.header.correlation_id == 5
    assert read.api_keys[0].max_version == 13


@pytest.mark.parametrize("version", [0, 8, 9, 13])
def test_a_response_is_written_with_its_size_and_header(version: int) -> None:
    response = metadata.MetadataResponse(
        brokers=[metadata.MetadataResponseBroker(node_id=1, host="localhost", port=9092)], topics=[]
    )
    frame = b"".join(metadata.METADATA.encode_response(response, version, 5))
    assert len(frame) == 4 + struct.unpack_from(">i", frame)[0]
    read = MetadataResponse.decode(frame, version=version, header=True, framed=True)
    assert read.header.correlation_id == 5
    assert read.brokers[0].host == "localhost"
    assert read.topics == []


def test_the_header_of_an_api_that_is_not_known_is_read() -> None:
    header, _ = decode_header(struct.pack(">hhih", 9999, 3, 5, -1))
    assert header.api_key == 9999
    assert header.api_version == 3
    assert header.correlation_id == 5


@pytest.mark.parametrize("frame", [b"", b"\0", struct.pack(">hhih", 3, 3, 5, 10), struct.pack(">hhih", 3, 9, 5, -1)])
def test_malformed_header_is_rejected(frame: bytes) -> None:
    with pytest.raises(InvalidRequestError, match="header"):
        decode_header(frame)


def test_malformed_request_error_names_api_and_version() -> None:
    with pytest.raises(InvalidRequestError, match="MetadataRequest 12"):
        metadata.METADATA.decode_request(b"\xff\xff\xff\xff\x0f", 0, 12)
