"""AlterUserScramCredentials: add users, change their passwords, delete them. Each user has its own outcome.

A client may not lock itself out: by adding the first user, after which everyone must log in, or by deleting its own.
Only a replicated store allows that, because its files cannot be changed directly.
"""

import hashlib
from collections.abc import Sequence
from typing import Final

from kafkalite.backend.credentials import ITERATIONS, MECHANISMS, check_user_name
from kafkalite.errors import ConfigError, InvalidRequestError, KafkaliteError
from kafkalite.network.protocol.apis.alter_user_scram_credentials import (
    ALTER_USER_SCRAM_CREDENTIALS,
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis.describe_user_scram_credentials import NUMBERS
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import controller_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.storage.access.users import Credential, change_user, credential_from_salted, credentials
from kafkalite.system.loop.threads import MAINTENANCE

Change = ScramCredentialDeletion | ScramCredentialUpsertion

BY_NUMBER: Final = {number: mechanism for mechanism, number in NUMBERS.items()}
MIN_ITERATIONS: Final = 4096


@Endpoint(ALTER_USER_SCRAM_CREDENTIALS, {"CLUSTER": "ALTER"}, MAINTENANCE, max_items=MAX_ENTRIES)
def alter_user_scram_credentials(
    request: AlterUserScramCredentialsRequest, call: Call
) -> AlterUserScramCredentialsResponse:
    """For each user, make all changes or none."""
    changes_by_user: dict[str, list[Change]] = {}
    changes: list[Change] = [*request.deletions, *request.upsertions]
    for change in changes:
        changes_by_user.setdefault(change.name, []).append(change)
    results = [_alter(name, changes, call) for name, changes in changes_by_user.items()]
    return AlterUserScramCredentialsResponse(results=results)


def _alter(name: str, changes: Sequence[Change], call: Call) -> AlterUserScramCredentialsResult:
    try:
        call.check("CLUSTER")
        error_code, message = _refusal(name, changes, call)
        if not error_code:
            if call.broker.cluster is None:
                _refuse_lock_out(name, changes, call)
            by_mechanism = {BY_NUMBER[change.mechanism]: _credential(change) for change in changes}
            change_user(call.broker.engine, name, by_mechanism, call.authentication.login)
    except KafkaliteError as error:
        error_code = ErrorCode.RESOURCE_NOT_FOUND if isinstance(error, ConfigError) else controller_code_of(error)
        message = str(error)
    return AlterUserScramCredentialsResult(user=name, error_code=error_code, error_message=message)


def _refusal(name: str, changes: Sequence[Change], call: Call) -> tuple[int, str | None]:
    """Return Kafka's error code and message for invalid changes, or 0 and None."""
    mechanisms = {change.mechanism for change in changes}
    if not mechanisms <= BY_NUMBER.keys():
        return ErrorCode.UNSUPPORTED_SASL_MECHANISM, f"use one of {', '.join(NUMBERS)}"

    if len(mechanisms) < len(changes):
        first = BY_NUMBER[changes[0].mechanism]
        if isinstance(changes[0], ScramCredentialDeletion) and first not in credentials(call.broker.engine, name):
            return ErrorCode.RESOURCE_NOT_FOUND, f"user {name!r} has no {first} credential to delete"
        return ErrorCode.DUPLICATE_RESOURCE, f"a credential of user {name!r} is changed twice"

    try:
        check_user_name(name)
    except ConfigError as error:
        return ErrorCode.UNACCEPTABLE_CREDENTIAL, str(error)
    for change in changes:
        if isinstance(change, ScramCredentialUpsertion) and not _is_valid(change):
            message = f"use {MIN_ITERATIONS} to {ITERATIONS} iterations, and a salted password of the hash's size"
            return ErrorCode.UNACCEPTABLE_CREDENTIAL, message
    return 0, None


def _refuse_lock_out(name: str, changes: Sequence[Change], call: Call) -> None:
    """Raise `InvalidRequestError` if the client could not log in after these changes."""
    deleted = {BY_NUMBER[change.mechanism] for change in changes if isinstance(change, ScramCredentialDeletion)}
    if len(deleted) < len(changes):
        if call.stream.user is None:
            raise InvalidRequestError(
                f"{name!r} would be the first user, and this client, which has not logged in, would be locked out: "
                "add it with `kafkalite user add` on the store's file"
            )
    elif name == call.stream.user and deleted == credentials(call.broker.engine, name).keys():
        raise InvalidRequestError(
            f"{name!r} would lock itself out: delete it as another user, or with `kafkalite user delete` on the "
            "store's file"
        )


def _is_valid(upsertion: ScramCredentialUpsertion) -> bool:
    size = hashlib.new(MECHANISMS[BY_NUMBER[upsertion.mechanism]]).digest_size
    return len(upsertion.salted_password) == size and MIN_ITERATIONS <= upsertion.iterations <= ITERATIONS


def _credential(change: Change) -> Credential | None:
    if isinstance(change, ScramCredentialDeletion):
        return None
    salt = bytes(change.salt)
    salted = bytes(change.salted_password)
    return credential_from_salted(salted, BY_NUMBER[change.mechanism], salt, change.iterations)
