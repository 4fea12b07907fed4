"""AlterUserScramCredentials: add users, change their passwords, delete them (KIP-554).

Mechanisms: 1 SCRAM-SHA-256, 2 SCRAM-SHA-512. The client salts the password and sends the result, not the password.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Bytes, Int8, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class ScramCredentialDeletion(Struct):
    """A credential to delete."""

    name: String
    mechanism: Int8


class ScramCredentialUpsertion(Struct):
    """A credential to add, or to put in the place of another one."""

    name: String
    mechanism: Int8
    iterations: Int32
    salt: Bytes
    salted_password: Bytes


class AlterUserScramCredentialsRequest(Struct):
    """What to change."""

    deletions: Sequence[ScramCredentialDeletion]
    upsertions: Sequence[ScramCredentialUpsertion]


class AlterUserScramCredentialsResult(Struct):
    """Whether a user was changed."""

    user: String
    error_code: Int16
    error_message: String | None = None


class AlterUserScramCredentialsResponse(Struct):
    """Each user."""

    throttle_time_ms: Int32 = 0
    results: Sequence[AlterUserScramCredentialsResult]


ALTER_USER_SCRAM_CREDENTIALS = Api(
    51, AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, first=0, last=0, flexible=0
)
