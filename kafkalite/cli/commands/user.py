"""`kafkalite user`: manage the users who may log in to the store's server."""

import os
import sys
from typing import Final

import rich_click as click

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, LazyGroup, examples
from kafkalite.cli.options import connect, is_url, json_option, open_store, store_or_url_argument

PASSWORD: Final = "KAFKALITE_PASSWORD"  # noqa: S105  (the variable's name)


@click.group(cls=LazyGroup, epilog=examples("kafkalite user add shop.klite alice"))
def user() -> None:
    """Add, list and delete the users who may log in to the store's server (`kafkalite serve`).

    A store without users is open to anyone who can reach its server. `kafkalite acl` controls what each user may do.
    """


@user.command(
    epilog=examples(
        "kafkalite user add shop.klite alice", "kafkalite user add shop.klite alice < /run/secrets/alice-password"
    )
)
@store_or_url_argument
@click.argument("name")
def add(store: str, name: str) -> None:
    """Add a user, or change a user's password. Creates the store if it is missing.

    Uses KAFKALITE_PASSWORD if it is set. Otherwise it prompts for the password or, without a terminal, reads the first
    line of standard input. The first user makes the store's files unreadable to anyone but their owner and group.
    """
    with connect(store) as opened:
        is_new = name not in opened.admin.users()
        opened.admin.add_user(name, _password(name))
    output.print_message(f"user {name} added" if is_new else f"user {name} has a new password")


def _password(name: str) -> str:
    """Read the password. It is not an argument, because other users of the machine could see that."""
    password = os.environ.get(PASSWORD)
    if password is not None:
        return password
    if sys.stdin.isatty():
        return str(click.prompt(f"Password of {name}", hide_input=True, confirmation_prompt=True, err=True))
    password = sys.stdin.readline().rstrip("\r\n")
    if not password:
        raise CommandFailedError(f"there is no password for {name}: write it to standard input, or set {PASSWORD}")
    return password


@user.command("list", epilog=examples("kafkalite user list shop.klite", "kafkalite user list shop.klite --json"))
@store_or_url_argument
@json_option
def list_(store: str, *, as_json: bool) -> None:
    """List the names of users."""
    with open_store(store) as opened:
        names = opened.admin.users()
    for name in names:
        if as_json:
            output.print_json({"user": name})
        else:
            output.print_line(name)
    if not names and output.is_terminal() and not is_url(store):
        output.print_message("there are no users: anyone who can reach the store's server may use it")


@user.command(epilog=examples("kafkalite user delete shop.klite alice"))
@store_or_url_argument
@click.argument("name")
def delete(store: str, name: str) -> None:
    """Delete a user. A kafkalite server closes that user's connections at once."""
    with open_store(store, write=True) as opened:
        opened.admin.delete_user(name)
    output.print_message(f"user {name} deleted")
