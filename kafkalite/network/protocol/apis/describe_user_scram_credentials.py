"""DescribeUserScramCredentials: which users there are, and by which mechanisms they can log in (KIP-554).

Mechanisms: 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class UserName(Struct):
    """A user."""

    name: String


class DescribeUserScramCredentialsRequest(Struct):
    """The users to describe; null or none means all."""

    users: Sequence[UserName] | None


class CredentialInfo(Struct):
    """A mechanism by which the user can log in."""

    mechanism: Int8
    iterations: Int32


class DescribeUserScramCredentialsResult(Struct):
    """A user."""

    user: String
    error_code: Int16
    error_message: String | None = None
    credential_infos: Sequence[CredentialInfo] = ()


class DescribeUserScramCredentialsResponse(Struct):
    """Each user."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    results: Sequence[DescribeUserScramCredentialsResult]


DESCRIBE_USER_SCRAM_CREDENTIALS = Api(
    50, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, first=0, last=0, flexible=0
)
