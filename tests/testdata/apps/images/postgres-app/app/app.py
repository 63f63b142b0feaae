"""A ready-made application on PostgreSQL. Release 2 migrates its data halfway, and then fails."""

import os
from contextlib import closing
from pathlib import Path

import psycopg2
from flask import Flask

app = Flask(__name__)


def query(sql, *values):
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as database, database, database.cursor() as cursor:
        cursor.execute(sql, values)
        return cursor.fetchall() if cursor.description else []


query("CREATE TABLE IF NOT EXISTS notes (id serial, text text)")
if Path("/etc/image-version").read_text() == "release 2":
    query("DELETE FROM notes WHERE mod(id, 2) = 0; ALTER TABLE notes RENAME text TO body")
    raise SystemExit("the migration has failed")


@app.post("/notes/<text>")
def add_note(text):
    return query("INSERT INTO notes (text) VALUES (%s)", text)


@app.get("/notes")
def list_notes():
    return query("SELECT text FROM notes")
