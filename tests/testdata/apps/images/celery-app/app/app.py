"""The worker puts each note into a durable queue that nothing consumes."""

import os

from celery import Celery
from flask import Flask

app = Flask(__name__, static_url_path="")
celery = Celery(broker=os.environ["BROKER_URL"])
celery.conf.broker_transport_options = {"confirm_publish": True, "max_retries": 1}


@celery.task(name="file_note")
def file_note(text):
    with celery.connection() as broker:
        broker.SimpleQueue("outbox").put(text)


@app.post("/notes/<text>")
def add_note(text):
    with celery.connection() as broker:
        return file_note.apply_async([text], connection=broker).id


@app.get("/notes")
def list_notes():
    with celery.connection() as broker:  # closing it returns the messages to the queue
        return [message.payload for message in iter(broker.SimpleQueue("outbox").queue.get, None)]
