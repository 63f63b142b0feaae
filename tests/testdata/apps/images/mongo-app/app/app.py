import os

from flask import Flask
from pymongo import MongoClient

app = Flask(__name__, static_url_path="")
notes = MongoClient(os.environ["MONGO_URL"], journal=True, serverSelectionTimeoutMS=2000).catalog.notes


@app.post("/notes/<text>")
def add_note(text):
    return str(notes.insert_one({"text": text}).inserted_id)


@app.get("/notes")
def list_notes():
    return notes.distinct("text")
