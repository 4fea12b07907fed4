"""The sample programs from a text about Apache Kafka run unmodified on a served store.

`KAFKALITE_SAMPLES` names a text file with the headings Java Producer, Java Consumer, Python Producer and Python
Consumer, each with its program below it, and a heading Verdict after the last one. The programs connect to
localhost:9092, so the store is served there.
"""

import os
import re
import signal
import sys
from pathlib import Path

import pytest

import kafkalite
from tests.kit import apache_kafka
from tests.kit.procs import Child

VARIABLE = "KAFKALITE_SAMPLES"
HEADING = re.compile(r"^((?:Java|Python) (?:Producer|Consumer)).*\n", re.MULTILINE)
PATIENCE_S = 120


def programs(text: str) -> dict[str, str]:
    """The text of each program, by its heading."""
    _, *parts = HEADING.split(text.partition("\nVerdict\n")[0])
    return dict(zip(parts[::2], parts[1::2], strict=True))


@pytest.mark.skipif(VARIABLE not in os.environ, reason=f"{VARIABLE} names no text with programs")
@pytest.mark.needs("javac", "mvn")
def test_printed_programs_work_together(tmp_path: Path) -> None:
    """Each producer's record comes to both consumers' group, in whichever language they are written."""
    jars = apache_kafka.jars(Path(os.environ.get(apache_kafka.VARIABLE) or tmp_path / "jars"))
    commands = {}
    for heading, text in programs(Path(os.environ[VARIABLE]).read_text(encoding="utf-8")).items():
        path = tmp_path / f"{heading}.{'java' if heading.startswith('Java') else 'py'}"
        java = ["java", "-Xmx512m", "-cp", f"{jars}/*"]
        commands[heading] = [*(java if path.suffix == ".java" else [sys.executable, "-u"]), str(path)]
        path.write_text(text, encoding="utf-8")
    assert len(commands) == 4

    with kafkalite.connect(tmp_path / "shop.klite") as store, kafkalite.serve(store, "localhost", 9092):
        for offset, (producer, consumer, sent, received) in enumerate(
            [
                ("Java Producer", "Python Consumer", "Sent to partition 0 at offset 0", "Received: key=b'order-7829'"),
                ("Python Producer", "Java Consumer", "Delivered to order-events [0] @ 1", "Received: key=order-7829"),
            ]
        ):
            with Child(commands[producer]) as child:
                assert sent in child.succeed(timeout=PATIENCE_S)
            with Child(commands[consumer]) as child:
                assert child.wait_for(received, timeout=PATIENCE_S).endswith(f"partition=0, offset={offset}")
                child.signal(signal.SIGINT)
                child.wait()
        assert store.check().ok
