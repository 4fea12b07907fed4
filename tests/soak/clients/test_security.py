"""Kafka's own tools administer ACLs and quotas of a served store."""

import os
import subprocess
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.storage.access.quotas import CONSUMER, quotas_of
from tests.kit import apache_kafka

LOGIN = """security.protocol=SASL_PLAINTEXT
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="alice" password="secret";
"""


@pytest.mark.needs("java", "mvn")
def test_kafka_acls_and_kafka_configs(tmp_path: Path) -> None:
    jars = apache_kafka.jars(Path(os.environ.get(apache_kafka.VARIABLE) or tmp_path / "jars"))
    login = tmp_path / "client.properties"
    login.write_text(LOGIN)
    with kafkalite.connect(":memory:") as store:
        store.admin.add_user("alice", "secret")
        with kafkalite.serve(store, port=0, super_users="User:alice") as server:

            def run(tool: str, options: str) -> str:
                command = ["java", "-Xmx256m", "-cp", f"{jars}/*", tool, "--bootstrap-server", server.bootstrap]
                command += ["--command-config", str(login), *options.split()]
                return subprocess.run(command, capture_output=True, text=True, check=True, timeout=300).stdout

            acls = "org.apache.kafka.tools.AclCommand"
            configs = "kafka.admin.ConfigCommand"
            run(acls, "--add --allow-principal User:bob --consumer --topic orders --group billing")
            assert store.admin.acls() == [
                Acl("User:bob", "READ", "GROUP", "billing"),
                Acl("User:bob", "DESCRIBE", "TOPIC", "orders"),
                Acl("User:bob", "READ", "TOPIC", "orders"),
            ]
            assert "principal=User:bob, host=*, operation=READ, permissionType=ALLOW" in run(acls, "--list")
            run(acls, "--remove --force --topic orders")
            assert store.admin.acls() == [Acl("User:bob", "READ", "GROUP", "billing")]

            bob = "--entity-type users --entity-name bob --entity-type clients --entity-default"
            run(configs, f"--alter {bob} --add-config consumer_byte_rate=2048")
            assert quotas_of(engine_of(store)) == {(("client-id", None), ("user", "bob")): {CONSUMER: 2048.0}}
            assert "consumer_byte_rate=2048.0" in run(configs, f"--describe {bob}")
        assert store.check().ok
