"""DescribeUserScramCredentials: the users, and the mechanisms with which they can log in."""

from typing import Final

from kafkalite.network.protocol.apis.describe_user_scram_credentials import (
    DESCRIBE_USER_SCRAM_CREDENTIALS,
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.logs.topics import duplicates
from kafkalite.storage.access.users import credentials, user_names
from kafkalite.system.loop.threads import SCANS

NUMBERS: Final = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
"""Kafka's numbers for the mechanisms."""


@Endpoint(DESCRIBE_USER_SCRAM_CREDENTIALS, {"CLUSTER": "DESCRIBE"}, SCANS)
def describe_user_scram_credentials(
    request: DescribeUserScramCredentialsRequest, call: Call
) -> DescribeUserScramCredentialsResponse:
    """Describe the named users, or all."""
    try:
        call.check("CLUSTER")
    except RefusalError as error:
        return DescribeUserScramCredentialsResponse(error_code=code_of(error), error_message=str(error), results=())

    names = dict.fromkeys(user.name for user in request.users or ()) or user_names(call.broker.engine)
    repeated = duplicates(user.name for user in request.users or ())
    results = [_described(name, call, is_repeated=name in repeated) for name in names]
    return DescribeUserScramCredentialsResponse(results=results)


def _described(name: str, call: Call, *, is_repeated: bool) -> DescribeUserScramCredentialsResult:
    code = 0
    message = None
    infos = []
    if is_repeated:
        code = ErrorCode.DUPLICATE_RESOURCE
        message = f"the request names user {name!r} twice: name it once"
    elif stored := credentials(call.broker.engine, name):
        infos = [
            CredentialInfo(mechanism=NUMBERS[mechanism], iterations=credential.iterations)
            for mechanism, credential in stored.items()
        ]
    else:
        code = ErrorCode.RESOURCE_NOT_FOUND
        message = f"there is no user {name!r}"
    return DescribeUserScramCredentialsResult(user=name, error_code=code, error_message=message, credential_infos=infos)
