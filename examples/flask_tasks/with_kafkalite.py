"""A Flask site with three kinds of task, results, retries and a nightly job. `with_huey.py` is the same site.

In this directory, run `flask --app with_kafkalite:web run` and `kafkalite tasks run with_kafkalite:app`.
"""

import hashlib
from pathlib import Path
from urllib.request import urlopen

from flask import Flask, request

from kafkalite.tasks import Tasks

web = Flask(__name__)
app = Tasks("jobs.klite")


@app.task()
def digest(text: str) -> str:
    return hashlib.scrypt(text.encode(), salt=b"example", n=2**14, r=8, p=1).hex()


@app.task(retries=3, backoff=5)
def notify(text: str) -> None:
    urlopen("http://localhost:9000/hook", text.encode(), timeout=10).close()


@app.task(priority=1)
def save(text: str) -> None:
    Path("latest.txt").write_text(text)


@app.task(cron="0 3 * * *")
def clean_up() -> None:
    Path("latest.txt").unlink(missing_ok=True)


@web.post("/notes")
def add() -> dict[str, str]:
    text = request.form["text"]
    return {task.func.__name__: task.enqueue(text).id for task in (digest, notify, save)}


@web.get("/digests/<task_id>")
def result(task_id: str) -> str:
    return digest.get_result(task_id).get(timeout=30)
