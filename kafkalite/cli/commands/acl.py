"""`kafkalite acl`: manage what each user may do on the store's server."""

from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from typing import Any, Final, Literal

import rich_click as click

from kafkalite import Acl, Store
from kafkalite.api.store import engine_of, remote_access_of
from kafkalite.backend.acls import CLUSTER, OPERATIONS_BY_RESOURCE
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, LazyGroup, examples
from kafkalite.cli.options import json_option, open_store, store_or_url_argument
from kafkalite.errors import UnsupportedError
from kafkalite.model import PatternType, ResourceType
from kafkalite.storage.access.acls import restriction

Resource = tuple[ResourceType, str, PatternType]

EVERYTHING: Final[Sequence[tuple[ResourceType, str]]] = (
    ("TOPIC", "*"),
    ("GROUP", "*"),
    ("TRANSACTIONAL_ID", "*"),
    ("CLUSTER", CLUSTER),
)
NOTHING: Final = "users may do nothing; `kafkalite acl clear` lets them do everything"


@click.group(cls=LazyGroup, epilog=examples("kafkalite acl add shop.klite bob --topic orders --group billing -o read"))
def acl() -> None:
    """Add, list and delete access control lists: what each user may do on the store's server (`kafkalite serve`).

    Initially every user may do everything. Once there is an ACL, a user may do only what ACLs allow. Applications that
    open the store directly are not restricted.
    """


def resource_options[F: Callable[..., Any]](command: F) -> F:
    """Add the options that select ACLs."""
    for option in (
        click.option(
            "--deny", is_flag=True, help="Apply to DENY rules instead of ALLOW rules. DENY rules take precedence."
        ),
        click.option("--host", metavar="IP", help="Only for clients at this address."),
        click.option("--everything", is_flag=True, help="All topics, groups and transactional ids, and the server."),
        click.option(
            "--cluster",
            is_flag=True,
            help="The server itself, Kafka's CLUSTER resource: managing users, ACLs and quotas, and creating topics.",
        ),
        click.option(
            "--transactional-id",
            "transactional_ids",
            metavar="ID",
            multiple=True,
            help="A transactional id; * and prefixes work as in --topic. May be repeated.",
        ),
        click.option(
            "-g",
            "--group",
            "groups",
            metavar="GROUP",
            multiple=True,
            help="A group's name; * and prefixes work as in --topic. May be repeated.",
        ),
        click.option(
            "-t",
            "--topic",
            "topics",
            metavar="TOPIC",
            multiple=True,
            help="A topic's name; * for all, and orders-* for a prefix. May be repeated.",
        ),
        click.option(
            "-o",
            "--operation",
            "operations",
            metavar="NAME",
            multiple=True,
            help="The operation: read, write, create, delete, alter, describe, describe-configs, alter-configs, "
            "idempotent-write. May be repeated.",
        ),
    ):
        command = option(command)
    return command


@acl.command(
    epilog=examples(
        "kafkalite acl add shop.klite alice --everything",
        "kafkalite acl add shop.klite bob --topic orders --group billing -o read",
        "kafkalite acl add shop.klite '*' --topic 'public-*' -o read",
    )
)
@store_or_url_argument
@click.argument("user")
@resource_options
def add(store: str, user: str, operations: Sequence[str], host: str | None, *, deny: bool, **selection: Any) -> None:
    """Allow or deny operations. USER is a name, or * for everyone. The default for -o is all operations."""
    resources = _resources(**selection)
    if not resources:
        raise click.UsageError("specify a resource: --topic, --group, --transactional-id, --cluster, or --everything")

    permission: Literal["ALLOW", "DENY"] = "DENY" if deny else "ALLOW"
    new_acls = [
        Acl(f"User:{user}", operation, *resource, host or "*", permission)
        for resource in resources
        for operation in _operations(operations, resource[0], is_chosen=not selection["everything"])
    ]

    with open_store(store, write=True) as opened:
        is_first = _is_restricted(opened) is False
        users = opened.admin.users()
        principals = {rule.principal for rule in (*opened.admin.acls(), *new_acls)}
        # This is the last request, because it may revoke this user's own access.
        opened.admin.add_acls(*new_acls)

    output.print_message(f"{output.plural(len(new_acls), 'ACL')} added")
    if user not in (*users, "*", "ANONYMOUS"):
        output.print_message(f"there is no user {user} yet: `kafkalite user add` adds one")
    if is_first:
        message = "from now on, users may do only what ACLs allow"
        users_without_acl = [name for name in users if f"User:{name}" not in principals]
        if users_without_acl and "User:*" not in principals:
            message += f"; users without an ACL: {', '.join(users_without_acl)}"
        output.print_message(message)


@acl.command("list", epilog=examples("kafkalite acl list shop.klite", "kafkalite acl list shop.klite --json"))
@store_or_url_argument
@json_option
def list_(store: str, *, as_json: bool) -> None:
    """List what users may do."""
    with open_store(store) as opened:
        acls = opened.admin.acls()
        is_limited = _is_restricted(opened)

    if as_json:
        for rule in acls:
            output.print_json(rule._asdict())
    elif acls or not output.is_terminal():
        rows = [
            (
                rule.principal.removeprefix("User:"),
                rule.permission.lower(),
                _as_option_value(rule.operation),
                _as_option_value(rule.resource_type),
                rule.resource_name + ("*" if rule.pattern_type == "PREFIXED" else ""),
                rule.host,
            )
            for rule in acls
        ]
        output.print_table(["USER", "PERMISSION", "OPERATION", "RESOURCE", "NAME", "HOST"], rows)
    elif is_limited is None:
        output.print_message("there are no ACLs")
    else:
        output.print_message(f"there are no ACLs: {NOTHING if is_limited else 'every user may do everything'}")


@acl.command(
    epilog=examples(
        "kafkalite acl delete shop.klite bob", "kafkalite acl delete shop.klite bob --topic orders -o write"
    )
)
@store_or_url_argument
@click.argument("user")
@resource_options
def delete(store: str, user: str, operations: Sequence[str], host: str | None, *, deny: bool, **selection: Any) -> None:
    """Delete all ACLs of a user, or those that the options select. DENY rules are deleted only with --deny."""
    resources = _resources(**selection)
    kafka_operations = [_operation(name) for name in operations]
    with open_store(store, write=True) as opened:
        matching = [
            rule
            for rule in opened.admin.acls()
            if rule.principal == f"User:{user}"
            and (not resources or (rule.resource_type, rule.resource_name, rule.pattern_type) in resources)
            and (not kafka_operations or rule.operation in kafka_operations)
            and (host is None or rule.host == host)
        ]

        to_delete = [rule for rule in matching if (rule.permission == "DENY") == deny]
        deny_rules_left = 0 if deny else len(matching) - len(to_delete)
        deny_note = f"; DENY rules left: {deny_rules_left} (--deny deletes them)" if deny_rules_left else ""
        if not to_delete:
            raise CommandFailedError(f"there is no such ACL of {user}: `kafkalite acl list` shows all ACLs{deny_note}")
        is_last = len(to_delete) == len(opened.admin.acls()) and _is_restricted(opened)
        opened.admin.delete_acls(*to_delete)

    output.print_message(f"{output.plural(len(to_delete), 'ACL')} deleted{deny_note}")
    if is_last:
        output.print_message(f"without any ACL, {NOTHING}")


@acl.command(epilog=examples("kafkalite acl clear shop.klite"))
@store_or_url_argument
def clear(store: str) -> None:
    """Delete all ACLs, and let every user do everything again."""
    with open_store(store, write=True) as opened:
        opened.admin.clear_acls()
    output.print_message("every user may do everything")


def _is_restricted(opened: Store) -> bool | None:
    """Return whether ACLs apply; None on Apache Kafka, where the broker's configuration decides that."""
    try:
        access = remote_access_of(opened)
    except UnsupportedError:
        return None
    if access is None:
        return engine_of(opened).read(restriction) is not None
    return access.policy().acls is not None


def _resources(
    *, topics: Sequence[str], groups: Sequence[str], transactional_ids: Sequence[str], cluster: bool, everything: bool
) -> list[Resource]:
    """Return the selected resources as (type, name, pattern type)."""
    if everything:
        return [(kind, name, "LITERAL") for kind, name in EVERYTHING]

    named: Mapping[ResourceType, Sequence[str]] = {
        "TOPIC": topics,
        "GROUP": groups,
        "TRANSACTIONAL_ID": transactional_ids,
    }
    resources: list[Resource] = [(kind, *_pattern(name)) for kind, names in named.items() for name in names]
    if cluster:
        resources.append(("CLUSTER", CLUSTER, "LITERAL"))
    return resources


def _pattern(name: str) -> tuple[str, PatternType]:
    """Parse a name: `orders-*` is a prefix, and `*` is Kafka's literal wildcard."""
    if name.endswith("*") and name != "*":
        return name[:-1], "PREFIXED"
    return name, "LITERAL"


def _operations(names: Sequence[str], kind: ResourceType, *, is_chosen: bool) -> list[Any]:
    """Return the operations that apply to a resource type.

    Others raise `UsageError`, unless the resource comes from --everything and they apply to another type.
    """
    requested = [_operation(name) for name in names or ["all"]]
    applicable = [operation for operation in requested if operation in ("ALL", *OPERATIONS_BY_RESOURCE[kind])]
    all_operations = {"ALL", *chain.from_iterable(OPERATIONS_BY_RESOURCE.values())}
    if (is_chosen and applicable != requested) or not all_operations.issuperset(requested):
        what = _as_option_value(kind)
        choices = _as_option_value(", ".join(OPERATIONS_BY_RESOURCE[kind]))
        unknown = ", ".join(name for name in names if _operation(name) not in applicable)
        raise click.UsageError(f"a {what} has no operation {unknown}: use {choices}")
    return applicable


def _as_option_value(kafka_name: str) -> str:
    """Return a name of Kafka's as the command line spells it: `describe-configs` for DESCRIBE_CONFIGS."""
    return kafka_name.lower().replace("_", "-")


def _operation(name: str) -> Any:
    """Return Kafka's name of an operation."""
    return name.upper().replace("-", "_")
