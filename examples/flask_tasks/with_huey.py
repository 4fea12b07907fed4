"""A Flask site with three kinds of task, results, retries and a nightly job. `with_kafkalite.py` is the same site.

In this directory, run `flask --app with_huey:web run` and `huey_consumer with_huey.app`.
"""

import hashlib
from pathlib import Path
from urllib.request import urlopen

from flask import Flask, request
from huey import SqliteHuey, crontab

web = Flask(__name__)
app = SqliteHuey(filename="jobs.db")


@app.task()
def digest(text: str) -> str:
    return hashlib.scrypt(text.encode(), salt=b"example", n=2**14, r=8, p=1).hex()


@app.task(retries=3, retry_delay=5)
def notify(text: str) -> None:
    urlopen("http://localhost:9000/hook", text.encode(), timeout=10).close()


@app.task(priority=1)
def save(text: str) -> None:
    Path("latest.txt").write_text(text)


@app.periodic_task(crontab(minute=0, hour=3))
def clean_up() -> None:
    Path("latest.txt").unlink(missing_ok=True)


@web.post("/notes")
def add() -> dict[str, str]:
    text = request.form["text"]
    return {task.func.__name__: task(text).id for task in (digest, notify, save)}


@web.get("/digests/<task_id>")
def result(task_id: str) -> str:
    return str(app.result(task_id, blocking=True, timeout=30, preserve=True))
