import os
import sqlite3
from contextlib import closing

from flask import Flask

app = Flask(__name__, static_url_path="")


def query(sql, *values):
    with closing(sqlite3.connect(os.environ.get("DATABASE", "notes.db"))) as database, database:
        return database.execute(sql, values).fetchall()


query("CREATE TABLE IF NOT EXISTS notes (text)")


@app.post("/notes/<text>")
def add_note(text):
    return query("INSERT INTO notes VALUES (?)", text)


@app.get("/notes")
def list_notes():
    return query("SELECT text FROM notes")
