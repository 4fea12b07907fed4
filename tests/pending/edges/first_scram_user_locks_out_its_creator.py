"""On a server without users, AlterUserScramCredentials succeeds, and from then on every client is disconnected, also after a restart.
The admin cannot even describe or delete the user that it made. On Kafka the listener stays as it was. The how-to says that remote
user management begins "once the first user exists", and CreateAcls refuses such a lock-out. Right: refuse it, or keep serving."""

import sys

import kafkalite
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion

with kafkalite.connect("s.klite") as store, kafkalite.serve(store, port=0) as server:
    settings = {"bootstrap.servers": server.bootstrap, "log_level": 0}
    admin = AdminClient(settings)
    admin.list_topics(timeout=30)
    user = UserScramCredentialUpsertion("app", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096), b"a long password")
    try:
        admin.alter_user_scram_credentials([user], request_timeout=20)["app"].result()
    except KafkaException as error:
        if not store.admin.users():
            print(f"ok: refused: {error}")
            sys.exit(0)
    try:
        AdminClient(settings).list_topics(timeout=15)
    except KafkaException as error:
        print(f"DEFECT: an anonymous client made the first user {store.admin.users()}, and is now locked out: {error.args[0].name()}")
        sys.exit(1)
print("ok: clients are still served")
