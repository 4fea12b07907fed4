"""Run Apache Kafka's unmodified Kafka Streams word count demo against a kafkalite server.

mvn -q -f examples/ecosystem dependency:copy-dependencies -DoutputDirectory=jars
python examples/ecosystem/word_count.py
"""

import os
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path

import kafkalite

JARS = os.environ.get("JARS", Path(__file__).parent / "jars")
DEMO = "org.apache.kafka.streams.examples.wordcount.WordCountDemo"
LINES = ["all streams lead to kafka", "hello kafka streams", "join kafka summit"] * 1000


def main() -> None:
    """Write the lines, start the demo, and poll its counts until they are complete."""
    expected = Counter(" ".join(LINES).split())

    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(f"{directory}/text.klite") as store,
        kafkalite.serve(store, port=0) as server,
    ):
        store.topic("streams-plaintext-input", value=str).append_many(LINES)
        settings = Path(directory, "streams.properties")
        settings.write_text(f"bootstrap.servers={server.bootstrap}\nstate.dir={directory}/state\n")
        demo = subprocess.Popen(["java", "-cp", f"{JARS}/*", DEMO, settings])

        counts: dict[str | None, int] = {}
        while counts != expected and demo.poll() is None:
            time.sleep(0.2)
            output = store.topic("streams-wordcount-output", key=str, value=int).read()
            counts = {record.key: record.value for record in output}
        demo.terminate()
        demo.wait()

        print("words counted:", sum(counts.values()), dict(sorted(counts.items())))
        print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
